"""Warnings about what a cluster has and its folder does not describe."""

import shlex
from collections.abc import Iterable, Iterator, Mapping

from pykvctl.provisioning.folder import ClusterFolder
from pykvctl.provisioning.health import Health
from pykvctl.provisioning.remote import HostState


def members(folder: ClusterFolder, health: Health) -> Iterator[str]:
    """Yield a warning for each member of the cluster that has no folder in `hosts/`."""
    for member in sorted({*health.ids.values()} - {health.ids.get(x) for x in folder.hosts}):
        host = next(name for name, each in health.ids.items() if each == member)
        if host in folder.removed:
            command = folder.command("hosts", "remove", host)
            yield f"{host} was removed, but is a member again: rerun `{command}`"
        else:
            yield (
                f"{host} is a member, but has no folder in {folder.path / 'hosts'}, so it gets no "
                f"settings or certificates. Add it with `{folder.command('init', '--add', host)}`, "
                f"or disable its service and then run `pykvctl member remove {member:x}`"
            )


def releases(folder: ClusterFolder, states: Mapping[str, HostState]) -> Iterator[str]:
    """A warning if the hosts have different releases."""
    hosts: dict[str, list[str]] = {}
    for host, state in sorted(states.items()):
        if state.release:
            name = f"{state.version} ({state.release})" if state.version else state.release
            hosts.setdefault(name, []).append(host)
    if len(hosts) > 1:
        found = "; ".join(f"{name} on {', '.join(each)}" for name, each in hosts.items())
        command = folder.command("hosts", "install", "WHEEL_OR_CHECKOUT")
        yield f"the hosts have different releases: {found}. `{command}` installs one on all"


def users(folder: ClusterFolder, names: Iterable[str]) -> Iterator[str]:
    """A warning if some of the cluster's users get no new certificate."""
    if missing := sorted({*names} - {"root", *folder.users}):
        when = (
            "the members have certificates of the new CA"
            if folder.is_rotating
            else "it expires or its CA is dropped"
        )
        yield (
            f"{folder.path / 'users'} lacks these users of the cluster: "
            f"{', '.join(map(shlex.quote, missing))}. A user with an old certificate is locked out "
            f"once {when}. For each that needs a certificate, run "
            f"`{folder.command('init', '--user-cert', 'NAME')}`, and give the user its folder"
        )
