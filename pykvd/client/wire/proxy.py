"""Decides whether an endpoint is reached through an HTTP proxy, by the rules of etcdctl."""

from collections.abc import Mapping

from pykvd.client.wire.endpoint import Endpoint


def proxy_for(address: Endpoint, environ: Mapping[str, str]) -> str:
    """The URL in HTTPS_PROXY; empty for sockets, loopback addresses and hosts in NO_PROXY."""
    proxy = environ.get("HTTPS_PROXY") or environ.get("https_proxy")
    if not proxy:
        return ""
    listed = environ.get("NO_PROXY") or environ.get("no_proxy") or ""
    rules = ["localhost", "127.0.0.0/8", "::1", *listed.lower().replace(",", " ").split()]
    if address.path or any(_matches(rule, address.host.lower(), address.port) for rule in rules):
        return ""
    return proxy if "://" in proxy else f"http://{proxy}"


def _matches(rule: str, host: str, port: int) -> bool:
    """A rule is `*`, an address or network, a domain, or `.domain` for its subdomains alone."""
    from ipaddress import ip_address, ip_network  # noqa: PLC0415  # only with a proxy

    if rule.count(":") == 1 or "]:" in rule:
        rule = rule.removesuffix(f":{port}")
    try:
        return ip_address(host) in ip_network(rule.strip("[]"), strict=False)
    except ValueError:
        domain = rule.removeprefix("*")
        return (
            not domain
            or f".{host}".endswith(f".{domain}")
            or (domain[0] == "." and host.endswith(domain))
        )
