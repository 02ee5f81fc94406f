"""Tells a folder's own hosts from those of other clusters, and from second names of its hosts."""

import re
from contextlib import suppress

from pykvctl.errors import CommandError
from pykvctl.provisioning import disk
from pykvctl.provisioning.folder import ClusterFolder
from pykvctl.provisioning.remote import HostState, Remote
from pykvctl.provisioning.settings import backup_keys, file_text


def has_proof(folder: ClusterFolder, state: HostState) -> bool:
    """Whether a host shares a state of the history with the folder, or a CA and a backup key.

    A CA alone proves nothing, because a company may sign all its clusters with one.
    """
    if set(state.history) & set(folder.history):
        return True
    return all(
        set(parse(file_text(state.files.get(name, b""))))
        & set(parse(file_text(disk.content(folder.admin / name))))
        for name, parse in (("ca.crt", _certificates), ("backup.key", backup_keys))
    )


def _certificates(text: str) -> list[str]:
    return re.findall(r"BEGINCERTIFICATE-+([^-]+)", "".join(text.split()))


def has_proven_host(folder: ClusterFolder, remote: Remote) -> bool:
    """Whether some reachable host of the folder has proof that it belongs to the folder."""
    for host in folder.hosts:
        with suppress(CommandError):
            if has_proof(folder, remote.inspect(host, "ca.crt")):
                return True
    return False


def recovery_advice(host: str) -> str:
    """Say how to get the folder of the other cluster to which a host belongs."""
    command = f"pykvctl hosts recover {host} --dir NEW"
    return f"If that cluster's folder is lost, `{command}` rebuilds it in a new directory"


def first_name(folder: ClusterFolder, host: str, state: HostState) -> str:
    """Return the folder's other host whose ETCD_NAME the machine at `host` has; else empty."""
    name = state.present.get("ETCD_NAME")
    if not name or name == folder.settings(host).get("ETCD_NAME"):
        return ""
    return next((x for x in folder.hosts if folder.settings(x).get("ETCD_NAME") == name), "")
