"""The files `env`: variables for pykvctl, etcdctl and `Client.from_env`, for a shell to read.

Users edit these files, so a change replaces single values, and none that a shell would expand.
"""

import errno
import os
import re
import shlex
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import NamedTuple

from pykvctl.provisioning import disk
from pykvctl.provisioning.hosts import url

_FILES = {"CACERT": "ca.crt", "CERT": "tls.crt", "KEY": "tls.key"}
_LITERAL = r"""(?:'[^']*'|"[^"$`\\]*"|[\w@%+=:,./\[\]-])+"""
_LINE = re.compile(rf"(?m)^([ \t]*(?:export[ \t]+)?ETCDCTL_(\w+)=)({_LITERAL})(?![^\s;])")


class HostLists(NamedTuple):
    """A cluster's host names: the present ones, those before this command, and all it ever had."""

    present: Sequence[str]
    before: Collection[str]
    ever: Collection[str]

    def update(self, endpoints: str) -> str:
        """Return a list of endpoints without former hosts, and with the present hosts added.

        Only a list that had all hosts, or that loses a former host, is changed.
        """
        listed = endpoints.split(",")
        former = _urls({*self.ever} - {*self.present})
        kept = [each for each in listed if each not in former]
        had_all = self.before and set(_urls(self.before)) <= set(listed)
        if self.present and (had_all or kept != listed):
            return ",".join(dict.fromkeys(kept + _urls(self.present)))
        return endpoints


def new(holder: Path, hosts: Sequence[str]) -> bytes:
    """Return a shell script (`env`) that sets ETCDCTL_* variables for connecting to `hosts`.

    The variables name the certificate files in the folder `holder`.
    """
    values = {"ENDPOINTS": ",".join(_urls(hosts))}
    values |= {name: str(holder.resolve() / file) for name, file in _FILES.items()}
    lines = (f"export ETCDCTL_{name}={shlex.quote(each)}\n" for name, each in values.items())
    return os.fsencode("".join(lines))


def update(folder: Path, hosts: HostLists, warn: Callable[[str], None]) -> None:
    """Update the certificate paths and endpoints in the `env` shell scripts of a cluster's folder.

    Raises OSError.
    """
    listed = other_endpoints(folder, hosts.present)
    for file in _files(folder):
        text = _changed(_relocated(folder, file), ["ENDPOINTS"], hosts.update)
        try:
            disk.update(file, os.fsencode(text))
        except OSError as error:
            if error.errno not in {errno.EROFS, errno.EACCES}:
                raise
            warn(f"{file} is outdated, and cannot be written")
    if dropped := listed - other_endpoints(folder, hosts.present):
        warn(
            f"the env files no longer list {', '.join(sorted(dropped))}: source "
            f"{folder / 'admin/env'} again, and give each user its folder"
        )


def other_endpoints(folder: Path, hosts: Sequence[str]) -> set[str]:
    """Return the endpoints in a cluster folder's `env` shell scripts that are not among `hosts`."""
    lists = (each for file in _files(folder) for each in _values(file, ["ENDPOINTS"]))
    return set(",".join(lists).split(",")) - {"", *_urls(hosts)}


def _files(folder: Path) -> list[Path]:
    """Return the readable `env` files of a cluster's folder, the administrator's last.

    That file must be updated last, because its paths tell where the folder was before a move.
    """
    files = [*sorted(folder.glob("users/[!.]*/env")), folder / "admin/env"]
    return [each for each in files if os.access(each, os.R_OK)]


def _urls(hosts: Collection[str]) -> list[str]:
    return [url(host, 2379) for host in hosts]


def _relocated(folder: Path, file: Path) -> str:
    """Return an `env` file's text with its certificate paths pointing into this folder.

    Only paths into the folder's earlier place, or into another copy of it, are replaced.
    """
    earlier = {Path(each).parent.parent for each in _values(folder / "admin/env", _FILES)}
    holder = re.escape(str(file.parent.relative_to(folder)))

    def change(path: str) -> str:
        found = re.fullmatch(rf"(/.*)/{holder}/({'|'.join(_FILES.values())})", path)
        if found and (Path(found[1]) in earlier or os.path.exists(f"{found[1]}/admin/ca.crt")):
            return str(file.parent.resolve() / found[2])
        return path

    return _changed(disk.read(file), _FILES, change)


def _values(file: Path, names: Collection[str]) -> list[str]:
    text = os.fsdecode(disk.content(file))
    return [shlex.split(line[3])[0] for line in _LINE.finditer(text) if line[2] in names]


def _changed(text: str, names: Collection[str], change: Callable[[str], str]) -> str:
    def replace(line: re.Match[str]) -> str:
        (old,) = shlex.split(line[3])
        value = change(old) if line[2] in names else old
        return line[0] if value == old else line[1] + shlex.quote(value)

    return _LINE.sub(replace, text)
