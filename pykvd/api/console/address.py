"""Whether and where a member serves the console, pykvd's web interface."""

from typing import Final

from pykvd.config import Config
from pykvd.net.http.hosts import is_loopback

ROOT: Final = "/ui/"
QUEUES: Final = "/ui/queues/"


def missing_flags(config: Config) -> list[str]:
    """Return the flags that must still be turned on for this server to serve the console."""
    urls = config.listen_client_http_urls or config.listen_client_urls
    local = any(is_loopback(url.host) for url in urls if not url.is_unix)
    needed = {
        "--enable-ui": local if config.enable_ui is None else config.enable_ui,
        "--enable-grpc-gateway": config.enable_grpc_gateway,
    }
    return [flag for flag, given in needed.items() if not given]


def console_url(config: Config) -> str:
    """The URL by which other members' consoles link to this member's; empty if there is none."""
    for url in config.listen_client_http_urls or config.advertise_client_urls:
        is_address = not url.is_unix and url.host not in {"0.0.0.0", "::"}  # noqa: S104
        if is_address and not missing_flags(config) and (config.enable_ui or is_loopback(url.host)):
            return url.text + ROOT
    return ""
