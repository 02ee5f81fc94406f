"""Rebuilds a lost or stale folder from what the hosts have. No host is changed."""

import re
from collections.abc import Callable, Mapping, Sequence
from itertools import chain
from statistics import mode

from pykvctl.errors import CommandError
from pykvctl.provisioning import belonging, history, settings
from pykvctl.provisioning.folder import HOST_FILES, ClusterFolder
from pykvctl.provisioning.hosts import parse_hosts
from pykvctl.provisioning.remote import HostError, HostState, Remote
from pykvctl.provisioning.settings import backup_keys
from pykvctl.terminal.streams import decode, encode

_NEW_CA = """\
The hosts cannot give back the key of the CA, nor the folders of users. The folder has a new CA
beside the old one, and applications go on with the files they have. To finish, in this order:
  1. `pykvctl hosts apply{dir}` makes the members trust both. Then read admin/env again.
  2. Give every application its folder in users/, and restart it;
     `pykvctl init --user-cert NAME{dir}` writes a missing one.
     Until then, renew nothing and add no host: that would lock them out.
  3. `pykvctl hosts apply --renew{dir}`
  4. `pykvctl init --drop-old-ca{dir}` and `pykvctl hosts apply{dir}`
     shut out whoever has the lost folder."""
_SAME_CA = """\
The hosts cannot give back the folders of users: `pykvctl init --user-cert NAME{dir}` writes one.
Next, `pykvctl hosts apply --dry-run{dir}` shows where the hosts differ."""


def recover(
    folder: ClusterFolder, remote: Remote, named: Sequence[str], say: Callable[[str], None]
) -> list[str]:
    """Rebuild the folder from the named hosts and the hosts they know; return those skipped.

    Raises CommandError.
    """
    found = _read_hosts(remote, named, say)
    if not found:
        raise CommandError("no host has given its files: name another host of the cluster")
    if not set(folder.hosts).isdisjoint(chain(found, *map(_hosts_of, found.values()))):
        found = _without_foreign(folder, remote, found, say)
    newest = max(found.values(), key=lambda each: len(each.history))
    hosts = _hosts_of(newest) or list(named)
    if folder.hosts and set(hosts).isdisjoint(folder.hosts):
        raise CommandError(f"{folder.path} is the folder of other hosts: see --dir")
    ordered = sorted(found.keys() & hosts, key=lambda x: (-len(found[x].history), x))
    homes = {host: _given(found[host]) for host in ordered}
    if not homes:
        raise CommandError(f"none of {', '.join(hosts)} has given its files")
    # Merge the histories of all hosts, so that each host accepts the new folder even if two copies
    # of the old folder were in use.
    states = dict.fromkeys(state for each in found.values() for state in each.history)
    copies = {host: settings.shared_of(decode(homes[host]["pykvd.conf"])) for host in homes}
    recent = [x for x in homes if len(found[x].history) == len(found[ordered[0]].history)]
    admin = {
        "ca.crt": homes[ordered[0]]["ca.crt"],
        "backup.key": _all_keys([found[host].present["backup.key"] for host in homes]),
        "history": history.encode(states),
    }
    if folder.hosts:
        say(f"The folder's present files are kept in {folder.path / 'replaced'}.")
    shared = mode([copies[host] for host in recent if copies[host]] or [""])
    has_new_ca = folder.rebuild({x: homes.get(x, {}) for x in hosts}, shared, admin)
    say(f"{folder.path} has the settings, certificates and backup key of {', '.join(homes)}.")
    say((_NEW_CA if has_new_ca else _SAME_CA).format(dir=folder.dir_flag))
    if not (folder.admin / "root.password").exists():
        say("The hosts do not have root's password: `pykvctl user passwd root` sets a new one.")
    return [host for host in hosts if host not in homes]


def _read_hosts(
    remote: Remote, named: Sequence[str], say: Callable[[str], None]
) -> dict[str, HostState]:
    found = {}
    hosts = list(named)
    for host in hosts:
        try:
            state = remote.inspect(host, "ca.crt", "tls.crt", "tls.key")
        except HostError as error:
            say(f"Skipping {error}")
            continue
        hosts += [each for each in _hosts_of(state) if each not in hosts]
        if missing := set(HOST_FILES) - state.files.keys():
            say(f"Skipping {host}: it has no {min(missing)}")
        else:
            found[host] = state
    return found


def _without_foreign(
    folder: ClusterFolder, remote: Remote, found: dict[str, HostState], say: Callable[[str], None]
) -> dict[str, HostState]:
    """Leave out the hosts of other clusters, unless the folder has no host of its own."""
    foreign = [host for host, state in found.items() if not belonging.has_proof(folder, state)]
    if not (foreign and belonging.has_proven_host(folder, remote)):
        return found
    text = f"{', '.join(foreign)}: of another cluster than {folder.path}"
    advice = belonging.recovery_advice(foreign[0])
    if len(foreign) == len(found):
        raise CommandError(f"{text}, so the folder was not changed. {advice}")
    say(f"Ignoring {text}. {advice}.")
    return {host: state for host, state in found.items() if host not in foreign}


def _hosts_of(state: HostState) -> list[str]:
    if state.history:
        return parse_hosts(state.history[-1].hosts.split(","))
    return parse_hosts(re.findall(r"//([^,]+):2380", state.present.get("ETCD_JOIN", "")))


def _given(state: HostState) -> Mapping[str, bytes]:
    """Return a host's configuration files as they were deployed, without later edits there.

    `hosts apply` later reports the edits that were made on the host.
    """
    return {name: state.files.get(f"installed/{name}", state.files[name]) for name in HOST_FILES}


def _all_keys(files: list[str]) -> bytes:
    text = files[0]
    for key in backup_keys("\n".join(files)):
        if key not in backup_keys(text):
            text = f"{text.rstrip()}\n{key}\n"
    return encode(text)
