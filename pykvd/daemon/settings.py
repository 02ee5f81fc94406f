"""From a caller's `Config` to the server's: what was set, what is remembered, and the defaults."""

from __future__ import annotations

import json
import os
import re
import socket
from contextlib import suppress
from dataclasses import fields, replace
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from pykvd.common import formats
from pykvd.common.caller_warnings import warn_caller
from pykvd.common.files import durable
from pykvd.common.logs import STREAMS
from pykvd.common.sockets.hostport import join_host_port
from pykvd.common.version import VERSION
from pykvd.config import URL, Config, ConfigError, FeatureGates
from pykvd.config.gates import FEATURE_GATES
from pykvd.config.options import Unset, UnsetText, named_options
from pykvd.config.paths import with_absolute_paths
from pykvd.config.urls import parse_address
from pykvd.daemon.changes import CLUSTER
from pykvd.daemon.protections import check_peers, dropped_settings, omitted_protections
from pykvd.daemon.protocol import OpenError, compatible

if TYPE_CHECKING:
    from pykvd.common.files.pinned_paths import Pins
    from pykvd.daemon.protocol import Files, Hello, Settings

RETENTIONS = {"periodic": "1h", "revision": "10000"}
LOG_ROTATION = '{"maxsize": 10, "maxbackups": 2}'
#: Options that name where the server writes.
_PLACES = ("wal_dir", "backup_to")


class _Record(NamedTuple):
    """What a directory remembers of its server's last start."""

    release: str
    #: The directory's path at that start.
    directory: str
    #: The settings of the daemon's last start. Paths inside the directory are adjusted to the
    #: directory's present location.
    settings: Settings
    #: The names of the settings that no longer apply, such as paths and ports, because the
    #: directory was copied or moved since the daemon's last start.
    left_behind: tuple[str, ...] = ()
    #: What `_inode` gave at that start; empty if the release did not record it.
    inode: tuple[int, ...] = ()


def settings_of(config: Config) -> Settings:
    """Return the options set in a Config, with absolute paths. Raises TypeError, ConfigError."""
    if not isinstance(config, Config):
        raise TypeError(f"config has the type {type(config).__name__}: expected a pykvd.Config")
    if config.force_new_cluster:
        raise ConfigError(
            "force_new_cluster would repeat at every start: make an empty file named "
            "force-new-cluster in the directory instead"
        )
    values = dict(vars(with_absolute_paths(config)))
    # Treat an empty retention as unset, even if the caller has passed it: the empty string is the
    # only value by which a Config can ask for the default retention.
    values["auto_compaction_retention"] = config.auto_compaction_retention or UnsetText()
    settings = {
        field.name: _to_json(values[field.name])
        for field in fields(config)
        if field.name != "data_dir" and _is_set(values[field.name], field.default)
    }
    # False is this option's default in a Config, so the lines above have left it out. But the
    # daemon's own default may be True, so pass on a False that the caller has given explicitly.
    if "early_compaction" in named_options(config):
        settings["early_compaction"] = config.early_compaction
    return settings


def protected_settings(files: Files, config: Config) -> Settings:
    """Return the settings for `pykvd.open`: those of `config`, plus some from the last start.

    Options that protect the directory, such as TLS and backups, are kept from the last start if
    `config` omits them (`protections.py`). Raises TypeError, ConfigError, and OpenError if the
    remembered settings are unreadable, or such an option cannot be kept.
    """
    settings = settings_of(config)
    named = named_options(config)
    last = _Record(VERSION, files.directory, {})
    # `lexists` is also False if the directory is inaccessible. That is reported later, with a
    # better message, when the directory is opened.
    if os.path.lexists(files.settings):
        try:
            last = _read_record(files)
        except (OSError, formats.NewerFormatError) as error:
            raise OpenError(f"cannot open {files.directory}: {error}") from None
    kept = omitted_protections(last.settings, settings, named)
    if "backup_to" in kept and ("backup_to" in last.left_behind or _is_copy(files, last)):
        raise OpenError(
            f"cannot open {files.directory}: it was copied or moved since its backup_to was set: "
            'give the Config a backup_to that no other store writes to, or backup_to="" for none'
        )
    check_peers(settings | kept)
    if kept:
        warn_caller(
            f"{files.directory} keeps its {', '.join(kept)}, which this Config omits: give the "
            'same values, or turn a protection off by an explicit value such as backup_to=""',
            may_raise=False,
        )
    if dropped := dropped_settings(last.settings, settings | kept, {*named, *last.left_behind}):
        warn_caller(
            f"{files.directory} loses its {', '.join(dropped)}, which this Config omits: a Config "
            "replaces the remembered settings, so give it all that the directory needs",
            may_raise=False,
        )
    return settings | kept


def _is_copy(files: Files, last: _Record) -> bool:
    """Whether the directory is a copy, even one that has the path of its original."""
    # Compare only the inode numbers, because the device number can change at a reboot.
    return bool(last.inode) and last.inode[1:] != _inode(Path(files.home))[1:]


def _is_set(value: object, default: object) -> bool:
    return not isinstance(value, Unset) if isinstance(default, Unset) else value != default


def _to_json(value: object) -> object:
    if isinstance(value, FeatureGates):
        return FEATURE_GATES.show(value)
    # Sorted, because a set has another order in each process.
    return sorted(map(str, value)) if isinstance(value, tuple) else value


def remember(files: Files, settings: Settings, pins: Pins) -> None:
    """Store the daemon's settings in its folder, for later callers that bring no Config."""
    record = {
        "format": formats.DAEMON_SETTINGS,
        "release": VERSION,
        "directory": files.directory,
        "inode": _inode(pins.path(files.home)),
        "settings": settings,
    }
    path = pins.path(files.settings)
    data = json.dumps(record, indent=2).encode() + b"\n"
    if not (path.exists() and path.read_bytes() == data):
        durable.write_file(path, data, 0o600)


def _inode(home: Path) -> tuple[int, int]:
    """Identify a directory: the result is the same at each mount point, and differs for a copy."""
    status = home.stat()
    return status.st_dev, status.st_ino


def relocated(settings: Settings, old: str, new: str) -> Settings:
    """Rewrite each path in the settings that lies below `old` to lie below `new`."""

    def rewritten(text: str) -> str:
        return re.sub(f"(^|://|=){re.escape(old)}/", lambda found: f"{found[1]}{new}/", text)

    def moved(value: Any) -> Any:
        if isinstance(value, list):
            return sorted(map(rewritten, map(str, value)))
        return rewritten(value) if isinstance(value, str) else value

    return settings if old == new else {name: moved(value) for name, value in settings.items()}


def remembered(files: Files, hello: Hello) -> Settings:
    """Read the settings of the last start. Raises OpenError if this caller must not use them."""
    last = _read_record(files)
    if hello.role == "tool" and not compatible(last.release, VERSION):
        # Refuse to start the server from a pykvctl of another release. It might upgrade the data's
        # format, which the program that owns the directory could then no longer read.
        raise OpenError(
            f"its application has pykvd {last.release}, and this is {VERSION}: "
            "start the application first, or use its own pykvctl"
        )
    if last.left_behind:
        raise OpenError(
            f"its settings were made for {last.directory} ({', '.join(last.left_behind)}): "
            "open it with a Config"
        )
    return last.settings


def _read_record(files: Files) -> _Record:
    """Read what `remember` has stored. Raises OSError, NewerFormatError."""
    try:
        record = json.loads(Path(files.settings).read_bytes())
        if record["format"] > formats.DAEMON_SETTINGS:
            raise formats.NewerFormatError(
                files.settings, record["format"], formats.DAEMON_SETTINGS
            )
        release = str(record["release"])
        directory = str(record["directory"])
        settings = dict(record["settings"])
        inode = tuple(record.get("inode", ()))
    except FileNotFoundError:
        return _Record(VERSION, files.directory, {})
    except (ValueError, KeyError, TypeError):
        raise OpenError(
            f"{files.settings} is damaged: correct it, or delete it and open the directory with "
            "its whole Config, since it then forgets its backups, TLS and all other settings"
        ) from None
    if directory == files.directory:
        return _Record(release, directory, settings, inode=inode)
    settings = relocated(settings, directory, files.directory)
    if inode == _inode(Path(files.home)):
        paths = {name: str(settings.get(name)) for name in _PLACES}
        names = [name for name, at in paths.items() if os.path.isabs(at) and not os.path.exists(at)]
    else:
        # The directory is a copy of the one for which the settings were stored. It must not use
        # the original's files, ports or place in the cluster.
        shared = (*_PLACES, *CLUSTER, "log_outputs")
        names = [name for name in settings if name in shared or name.endswith("_urls")]
    return _Record(release, directory, settings, tuple(names), inode)


def server_config(files: Files, settings: Settings) -> Config:
    """Build the daemon's Config from its settings and defaults. Raises ConfigError."""
    config = Config(**settings, data_dir=files.directory)
    own = URL.parse(f"unix://{files.socket}")
    public = config.listen_client_urls if "listen_client_urls" in settings else ()
    defaults: Settings = {
        "advertise_client_urls": public or (own,),
        "auto_compaction_retention": RETENTIONS.get(config.auto_compaction_mode, "0"),
        "early_compaction": "auto_compaction_retention" not in settings,
        "log_rotation_config_json": LOG_ROTATION,
        **_peer_defaults(config, settings),
    }
    fixed: Settings = {"listen_client_urls": (*public, own)}
    if STREAMS.issuperset(config.log_outputs):
        fixed |= {"log_outputs": (files.log,), "enable_log_rotation": True}
    else:
        fixed["log_outputs"] = tuple(each for each in config.log_outputs if each not in STREAMS)
    return replace(config, **defaults | settings | fixed)


def _peer_defaults(config: Config, settings: Settings) -> Settings:
    """Return the daemon's defaults for peer options: a lone member gets no peer port.

    With `join`, the defaults let the same `Config` serve on every host.
    """
    if not config.join:
        in_cluster = config.initial_cluster_is_chosen or config.discovers
        return {} if in_cluster else {"listen_peer_urls": ()}
    scheme = "https" if config.peer_cert_file or config.peer_auto_tls else "http"
    like = URL.parse(f"{scheme}://localhost:2380")
    listed = {parse_address(each, like) for each in config.join if not each.startswith("_")}
    # Treat the `join` addresses as the complete list of members only if there are several. A single
    # address may be a DNS name for many hosts, and each of them would then start a one-member
    # cluster.
    members = listed if len(listed) > 1 else set()
    own = _own_url(config, settings, members)
    # Behind NAT the member's own address is not local, so listen on all addresses.
    host = _local_address(own.host) or "0.0.0.0"  # noqa: S104
    return {
        "name": own.address,
        "initial_advertise_peer_urls": (own,),
        "listen_peer_urls": f"{own.scheme}://{join_host_port(host, own.port)}" if own.port else own,
        "bootstrap_expect": len(members) if own in members else 0,
    }


def _own_url(config: Config, settings: Settings, members: set[URL]) -> URL:
    if settings.get("initial_advertise_peer_urls"):
        return config.initial_advertise_peer_urls[0]
    found = [url for url in members if str(url) in settings.get("listen_peer_urls", ())]
    found = found or [url for url in members if _local_address(url.host)]
    if len(found) != 1:
        raise ConfigError(
            "join must list the other hosts, and this one once; or name this host's address in "
            "initial_advertise_peer_urls"
        )
    return found[0]


def _local_address(host: str) -> str:
    """Return the IP address to listen on if `host` names this machine; else an empty text."""
    with suppress(OSError, UnicodeError):
        for family, _, _, _, place in socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM):
            with suppress(OSError), socket.socket(family) as probe:
                probe.bind(place)
                address = str(place[0])
                # If the host's name resolves to loopback, as Debian's 127.0.1.1, listen on all
                # addresses instead, or the other members could not connect.
                is_alias = ip_address(address).is_loopback and host not in {address, "localhost"}
                return "0.0.0.0" if is_alias else address  # noqa: S104
    return ""
