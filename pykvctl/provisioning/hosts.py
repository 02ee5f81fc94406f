"""The names of hosts and users, and the settings of a member."""

import re
from collections.abc import Sequence
from ipaddress import ip_address

from pykvctl.errors import BadArgumentsError
from pykvd.common.gotext.quoting import quote

#: The default name of the cluster's folder; --dir overrides it.
DIRECTORY = "pykvd-cluster"
#: The Common Name of members' certificates; the peer port accepts no other.
MEMBER = "pykvd-member"
SSH_USER = "To choose the ssh user, give the host a line `User NAME` in ~/.ssh/config"

_LABEL = r"(?!-)[a-z0-9-]{1,63}(?<!-)"
# Matches a DNS name. A name whose last label has only digits is refused as a mistyped IP address.
_DNS_NAME = re.compile(rf"(?=.{{1,253}}$)({_LABEL}\.)*(?!\d+$){_LABEL}")
# Matches a user name, which must be valid both as a certificate's Common Name (64 characters at
# most) and as the name of a folder.
_USER = re.compile(r"\w[\w.@-]{0,63}", re.ASCII)
# Matches a backup location without characters that systemd or a shell would interpret.
_PLACE = re.compile(r"(/|(s3|gs|az)://)[\w.+=@/-]+", re.ASCII)

REQUIRE_AUTH = """\
# Applications wait until the cluster is restored, or `pykvctl auth init` has run.
ETCD_REQUIRE_AUTH=true
"""
_SHARED = f"""\
# The settings of all hosts. After a change: pykvctl hosts apply
# Each variable is a flag of `pykvd --help`: ETCD_CERT_FILE is --cert-file.

ETCD_DATA_DIR=/var/lib/pykvd/default.etcd

# Only holders of a certificate get in. For clients its Common Name is the user.
ETCD_CERT_FILE=/etc/pykvd/tls.crt
ETCD_KEY_FILE=/etc/pykvd/tls.key
ETCD_TRUSTED_CA_FILE=/etc/pykvd/ca.crt
ETCD_CLIENT_CERT_AUTH=true
ETCD_PEER_CERT_FILE=/etc/pykvd/tls.crt
ETCD_PEER_KEY_FILE=/etc/pykvd/tls.key
ETCD_PEER_TRUSTED_CA_FILE=/etc/pykvd/ca.crt
ETCD_PEER_CLIENT_CERT_AUTH=true
ETCD_PEER_CERT_ALLOWED_CN={MEMBER}
{REQUIRE_AUTH}
# Milliseconds. Raise both for distant sites or slow disks.
ETCD_HEARTBEAT_INTERVAL=100
ETCD_ELECTION_TIMEOUT=1000

# Without it the history grows until the quota stops all writes.
ETCD_AUTO_COMPACTION_RETENTION=1h
# Overrides that hour when the store nears its quota: old history goes, and writes continue.
ETCD_EARLY_COMPACTION=true

# An object store, whose credentials also go here, or a directory that all members share.
ETCD_BACKUP_KEY_FILE=/etc/pykvd/backup.key
"""


def parse_hosts(words: Sequence[str]) -> list[str]:
    """Validate host names and IP addresses, and normalise them. Raises BadArgumentsError."""
    hosts = [_parse_host(word) for word in words]
    for host in hosts:
        if hosts.count(host) > 1:
            raise BadArgumentsError(f"{host} is named twice")
    return hosts


def _parse_host(word: str) -> str:
    try:
        address = ip_address(word.removeprefix("[").removesuffix("]"))
    except ValueError:
        name = word.lower().removesuffix(".")
        if _DNS_NAME.fullmatch(name):
            return name
    else:
        if not (address.is_unspecified or address.is_multicast or "%" in word):
            return str(getattr(address, "ipv4_mapped", None) or address)
    text = f"{quote(word)} is not the name or IP address of one host (without scheme and port)"
    if "@" in word:
        text += f". {SSH_USER}"
    raise BadArgumentsError(text)


def check_user(name: str) -> None:
    """Raise BadArgumentsError unless a user's certificate can have this name."""
    if not _USER.fullmatch(name):
        raise BadArgumentsError(
            f"{quote(name)} cannot be a user: expected up to 64 letters, digits and _ . @ -"
        )
    if name == MEMBER:
        raise BadArgumentsError(f"{MEMBER} cannot be a user: that name opens the peer port")


def url(host: str, port: int, scheme: str = "https") -> str:
    """Return the URL of a host and port, with brackets around an IPv6 address."""
    return f"{scheme}://[{host}]:{port}" if ":" in host else f"{scheme}://{host}:{port}"


def shared_settings(backup_to: str) -> str:
    """Return the text of shared.conf for a new cluster. Raises BadArgumentsError."""
    if not backup_to:
        return f"{_SHARED}#ETCD_BACKUP_TO=s3://bucket/path\n"
    if not _PLACE.fullmatch(backup_to):
        raise BadArgumentsError(
            f"--backup-to is {quote(backup_to)}: expected an absolute path, or s3://, gs:// or "
            "az:// with a bucket, of letters, digits and _ . + = @ / -"
        )
    return f"{_SHARED}ETCD_BACKUP_TO={backup_to}\n"


def own_settings(host: str, expected: int = 0) -> str:
    """Return the lines of pykvd.conf that are specific to a host.

    The host bootstraps a cluster of `expected` members, or with 0 only joins one.
    """
    # A host's name may resolve to 127.0.1.1 on the host itself, so members listen on all addresses.
    # Members with loopback addresses share a machine, so each listens only on its own address.
    is_loopback = re.fullmatch(r"127[\d.]+|::1", host)
    listen, local = (host, host) if is_loopback else ("0.0.0.0", "127.0.0.1")  # noqa: S104
    expect = f"ETCD_BOOTSTRAP_EXPECT={expected}\n" if expected else ""
    return f"""\
ETCD_NAME={host}
ETCD_ADVERTISE_CLIENT_URLS={url(host, 2379)}
ETCD_INITIAL_ADVERTISE_PEER_URLS={url(host, 2380)}
ETCD_LISTEN_CLIENT_URLS={url(listen, 2379)}
ETCD_LISTEN_PEER_URLS={url(listen, 2380)}
# Metrics and probes, without TLS or login.
ETCD_LISTEN_METRICS_URLS={url(local, 2381, "http")}
{expect}"""
