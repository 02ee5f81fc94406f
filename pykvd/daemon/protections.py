"""Keeps a new Config from leaving a data directory less protected by accident.

A directory of `pykvd.open` remembers the settings of its last start. A *protection* is an option
that restricts access or keeps data, such as TLS or backups. It stays on if a new Config omits it.
The option `join` is refused if it would let any host act as a cluster member, unless the Config
asks for that explicitly.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import TYPE_CHECKING

from pykvd.config import URL, ConfigError
from pykvd.config.urls import parse_address
from pykvd.daemon.changes import PROTECTIONS, weakens

if TYPE_CHECKING:
    from collections.abc import Set as AbstractSet

    from pykvd.daemon.protocol import Settings

_MODE = "auto_compaction_mode"
#: For a protection such as `backup_to`, the options that only configure it, such as `backup_every`.
#: They are kept or dropped together with it.
_COMPANIONS = {
    "auto_compaction_retention": (_MODE,),
    "backup_to": ("backup_every", "backup_lag", "backup_log"),
    "cert_file": ("key_file", "client_cert_file", "client_key_file"),
    "peer_cert_file": ("peer_key_file", "peer_client_cert_file", "peer_client_key_file"),
}
#: Options that say how long history and backups are kept.
_RETENTIONS = ("auto_compaction_retention", "early_compaction", "backup_keep")


def omitted_protections(last: Settings, new: Settings, named: AbstractSet[str]) -> Settings:
    """Return the protections among a directory's `last` settings that a Config has left out.

    `new` has the Config's settings. `named` has the options that the Config sets explicitly, even
    to their default value.
    """
    omitted = last.keys() - new.keys() - named
    names = {name for name in omitted if name in PROTECTIONS and weakens(name, last, new)}
    names |= omitted.intersection(_RETENTIONS)
    # Do not keep the old retention if the compaction mode changes, since its unit depends on the
    # mode. The exception is "0", which keeps all history in both modes.
    changes_mode = _MODE not in omitted and last.get(_MODE) != new.get(_MODE)
    if changes_mode and last.get("auto_compaction_retention") != "0":
        names.discard("auto_compaction_retention")
    names |= omitted.intersection(each for name in names for each in _COMPANIONS.get(name, ()))
    if "backup_to" not in names and "backup_to" not in new:
        names = {name for name in names if not name.startswith("backup_")}
    return {name: last[name] for name in sorted(names)}


def dropped_settings(last: Settings, new: Settings, named: AbstractSet[str]) -> list[str]:
    """Name the options of the `last` start that are lost only because `new` omits them.

    The result leaves out what the user has turned off on purpose: the options in `named`, which the
    Config sets explicitly, and protections such as `backup_to`, which omitting never turns off. If
    a protection is turned off, its options, such as `backup_every`, are left out too.
    """
    ended = (name for name in _COMPANIONS if name in named and name not in new)
    intended = {*PROTECTIONS, *named, *(each for name in ended for each in _COMPANIONS[name])}
    if "backup_to" not in new:
        intended.add("backup_keep")
    return sorted(last.keys() - new.keys() - intended)


def check_peers(settings: Settings) -> None:
    """Raise ConfigError if `join` would let any host act as a member, perhaps by accident.

    `join` is accepted if peers need certificates. It is also accepted if each of its addresses is
    local, or is written in a form that shows a deliberate choice, such as with `http://`.
    """
    checks_peers = settings.get("peer_cert_file") and settings.get("peer_trusted_ca_file")
    addresses = settings.get("join", ())
    if checks_peers or all(map(_is_deliberate, addresses)):
        return
    has_certificate = settings.get("peer_cert_file") or settings.get("peer_auto_tls")
    like = URL.parse(f"{'https' if has_certificate else 'http'}://localhost:2380")
    urls = (each if each.startswith("_") else str(parse_address(each, like)) for each in addresses)
    raise ConfigError(
        "join: any host that reaches the peer port could read and change the store. Check the "
        "peers' certificates, with peer_cert_file, peer_key_file and peer_trusted_ca_file. Or, "
        f'if only trusted hosts reach that port, write join="{",".join(urls)}"'
    )


def _is_deliberate(address: str) -> bool:
    """Whether a `join` address has an explicit scheme, is an SRV name, or is a loopback host."""
    if "://" in address or address.startswith("_"):
        return True
    host = parse_address(address, URL.parse("http://localhost:2380")).host
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
