"""The folder of a cluster, which is all that `pykvctl init` knows of it.

    shared.conf   the settings of all hosts
    deploy.sh     installs each host's folder over ssh
    admin/        the CA, root's certificate and password, backup key, history, env
    hosts/HOST/   certificate, backup key, pykvd.conf, the unit, install.sh
    users/USER/   certificate, env
    removed/HOST/ the folder of a host that was removed
    replaced/N/   the files that a renewal, a step of a rotation or a recovery has replaced
    replaced/0.4/ the hosts' settings, if 0.4.0 wrote the folder

Errors are CommandError, and OSError with the name of the file.
"""

import os
import re
import secrets
import shlex
import shutil
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import cached_property
from itertools import count
from pathlib import Path

from pykvctl.errors import CommandError
from pykvctl.provisioning import disk, environment, history, settings
from pykvctl.provisioning.authority import (
    Authority,
    ExpiredError,
    has_expired,
    read_certificates,
    shown,
)
from pykvctl.provisioning.hosts import DIRECTORY, MEMBER, REQUIRE_AUTH, own_settings, url
from pykvctl.provisioning.settings import Settings
from pykvctl.terminal.streams import encode
from pykvd.common.files import durable, owners
from pykvd.common.files.text import as_utf8
from pykvd.net.tls.issuing import certificate_pem

#: Further names in each member's certificate, so that clients on the same machine accept it.
_LOCAL = ("localhost", "127.0.0.1", "::1")
_SETTINGS = ("pykvd.conf", *settings.FILES)
HOST_FILES = (*_SETTINGS, "ca.crt", "tls.crt", "tls.key")


class ClusterFolder:
    """The local folder with a cluster's CA, certificates and settings, made by `pykvctl init`.

    `ask` prompts for the passphrase of an encrypted CA.
    """

    def __init__(
        self,
        path: Path,
        ask: Callable[[str], str],
        days: int,
        warn: Callable[[str], None] = lambda _: None,
        *,
        is_named: bool = False,
    ) -> None:
        """Use the folder at `path`; the certificates that it issues are valid for `days`.

        `warn` is told when an env has lost an endpoint, the CA's end shortens a certificate, or a
        renewal or rotation leaves out a host or user.
        """
        self.path = path
        #: Whether commands must name the folder with --dir: the user did, or it is not the default.
        self.is_named = is_named or path != Path(DIRECTORY)
        self.admin = path / "admin"
        self.shared = path / "shared.conf"
        #: A file that exists while a restore of the cluster is unfinished.
        self.restoring = path / "restoring"
        self._old = path / "replaced" / "0.4"
        self._ask = ask
        self._days = days
        self._warn = warn
        self._has_warned_of_ca = False

    @cached_property
    def authority(self) -> Authority:
        """The CA that signs new certificates; during a CA rotation this is the new CA."""
        try:
            return Authority.load(self.admin / "ca.crt", self.admin / "ca.key", self._ask)
        except ExpiredError as error:
            rotation = self.command("init", "--rotate-ca")
            raise ExpiredError(f"{error}: run `{rotation}`, then rerun this command") from None

    def _has_expired_authority(self) -> bool:
        """Whether the CA that signs has expired. Asks for a passphrase only if some CA has."""
        if any(map(has_expired, read_certificates(self.admin / "ca.crt"))):
            try:
                _ = self.authority
            except ExpiredError:
                return True
        return False

    @property
    def hosts(self) -> list[str]:
        """The names of the cluster's present hosts, which are those with a folder in `hosts/`."""
        return [each.name for each in self._folders("hosts")]

    @property
    def removed(self) -> list[str]:
        """The hosts that were removed at some time."""
        return [each.name for each in self._folders("removed")]

    @property
    def users(self) -> list[str]:
        """The names of the users that have a certificate in `users/`."""
        return [each.name for each in self._folders("users")]

    @property
    def is_rotating(self) -> bool:
        """Whether a CA rotation is under way, so that an old CA is still trusted."""
        return len(read_certificates(self.admin / "ca.crt")) > 1

    @property
    def history(self) -> list[history.FolderState]:
        """The recorded versions of this cluster folder's host files, oldest first."""
        return history.parse(disk.content(self.admin / "history"), self.admin / "history")

    @property
    def dir_flag(self) -> str:
        """What follows a command of pykvctl to make it use this folder; may be empty."""
        return f" --dir {shlex.quote(str(self.path))}" if self.is_named else ""

    def command(self, *words: str) -> str:
        """A command of pykvctl for this folder, as a user would type it."""
        return shlex.join(["pykvctl", *words]) + self.dir_flag

    def create(self, hosts: Sequence[str], shared: str, authority: Authority) -> None:
        """Write the files of a new cluster, all or none. `shared` are the settings of all hosts."""
        made = [self.admin, self.path / "hosts", self.path / "deploy.sh", self.shared]
        for each in (*made, self.path / "users"):
            if os.path.lexists(each):
                raise CommandError(
                    f"{each} exists, and nothing is overwritten: --add adds a host to that "
                    "cluster, --dir names a folder for another"
                )
        self.authority = authority
        admin = {
            "ca.crt": certificate_pem(authority.certificate),
            "ca.key": authority.key_file,
            "backup.key": f"{secrets.token_hex(32)}\n".encode(),
            "env": environment.new(self.admin, hosts),
        }
        disk.write_folder(self.admin, admin | self._issue(self.admin))
        try:
            for host in hosts:
                self._write_host(host, own_settings(host, len(hosts)))
            disk.write(self.shared, shared.encode())
            self.refresh()
        except BaseException:
            for each in made:
                shutil.rmtree(each, ignore_errors=True)
                each.unlink(missing_ok=True)
            raise

    def rebuild(
        self, homes: Mapping[str, Mapping[str, bytes]], shared: str, admin: Mapping[str, bytes]
    ) -> bool:
        """Rebuild the folder from the hosts' files in `homes`; returns whether it made a new CA.

        `admin` has ca.crt, backup.key and history. Without `shared` the files are those of 0.4.0.
        """
        bundle = as_utf8(admin["ca.crt"])
        known = self.hosts
        has_new_ca = not (
            (self.admin / "ca.key").exists()
            and not self._has_expired_authority()
            and bundle.endswith(certificate_pem(self.authority.certificate))
        )
        if has_new_ca:
            self.authority = Authority.new()
            bundle += certificate_pem(self.authority.certificate)
        common = {"ca.crt": bundle, "backup.key": admin["backup.key"]}
        env = disk.content(self.admin / "env") or environment.new(self.admin, sorted(homes))
        own = {"ca.key": self.authority.key_file, "env": env}
        folders = {self.admin: common | own | self._issue(self.admin)}
        for user in self._folders("users"):
            is_valid = self.authority.has_issued(read_certificates(user / "tls.crt")[0])
            folders[user] = {"ca.crt": bundle} | ({} if is_valid else self._issue(user))
        for host, given in homes.items():
            first = {} if host in known else self._first_files(host, own_settings(host))
            folders[self.path / "hosts" / host] = {**first, **given, **common}
        if shared:
            folders[self.path] = {"shared.conf": encode(shared)}
        for each in folders:
            self._make_directory(each)
        self._replace({at / name: data for at in folders for name, data in folders[at].items()})
        self.update_environments(known)
        for host in set(known) - homes.keys():
            self.remove_host(host)
        # Write the folder's `history` file last. `pykvctl hosts` refuses a folder whose history
        # lacks the hosts' latest change, so a half rebuilt folder cannot be deployed.
        disk.write(self.admin / "history", admin["history"])
        self.refresh()
        return has_new_ca

    def add_hosts(self, new: Sequence[str]) -> None:
        """Write the folders of further hosts; an existing one only gets its missing certificate."""
        known = self.hosts
        for host in new:
            if host in known:
                raise CommandError(f"{self.path / 'hosts' / host} exists: --renew renews it")
        self.refresh()
        for host in new:
            home = self.path / "hosts" / host
            if (home / "pykvd.conf").exists():
                self.reissue(home)
            else:
                self._write_host(host, own_settings(host))
        self.update_environments(known)
        self.refresh()

    def remove_host(self, host: str) -> None:
        """Move a host's folder to `removed`, and take it out of the other files."""
        if host in self.hosts:
            kept = self.path / "removed" / host
            shutil.rmtree(kept, ignore_errors=True)
            self._make_directory(kept.parent)
            durable.rename(self.home(host), kept)
        self.refresh()

    def update_environments(self, before: Sequence[str] = ()) -> None:
        """Update the paths and endpoints in each `env` file; `before` are the earlier hosts."""
        ever = set(self.removed)
        # Ignore a damaged history file, which must not stop `auth app` from adding a user.
        with suppress(CommandError):
            ever |= {host for state in self.history for host in state.hosts.split(",")}
        # Up to release 0.5.0 a cluster's folder had no `history` file, so also look for former
        # hosts in the ETCD_JOIN setting of each host, which lists its peers.
        for home in self._folders("hosts"):
            file = home / "pykvd.conf"
            ever |= settings.joined_hosts(settings.decode(disk.content(file), file))
        environment.update(self.path, environment.HostLists(self.hosts, before, ever), self._warn)

    def home(self, host: str) -> Path:
        """The folder of a present or a removed host."""
        return self.path / ("hosts" if host in self.hosts else "removed") / host

    def missed_restore(self, host: str) -> Path:
        """Return the path of the file that exists while a host has data from before a restore."""
        return self.home(host) / "missed-restore"

    def missed_abort(self, host: str) -> Path:
        """The file that marks a host which may still have the data of an aborted restore."""
        return self.home(host) / "missed-abort"

    def files(self, host: str) -> dict[str, bytes]:
        """Return the contents of the files that are deployed to a host, by file name."""
        own = {name: (self.home(host) / name).read_bytes() for name in HOST_FILES}
        return own | {"history": disk.content(self.admin / "history")}

    def settings(self, host: str) -> Settings:
        """Return the settings that a host should run with, according to this folder."""
        return settings.of_files(self.files(host), self.home(host))

    def place(self, host: str, name: str) -> str:
        """Return the file and line number that set a variable for a host."""
        lines = _typed(self.shared) | _typed(self.home(host) / "pykvd.conf")
        return lines[name][1]

    def warnings(self) -> list[str]:
        """Return a warning for each line of settings that will not have the intended effect."""
        shared = _typed(self.shared)
        own = [_typed(each / "pykvd.conf") for each in self._folders("hosts")]
        found = [
            f"{place}: {fault}"
            for lines in (shared, *own)
            for name, (value, place) in lines.items()
            if (fault := settings.fault(name, value))
        ]
        for name, (value, place) in shared.items():
            if others := [x[name][1] for x in own if name in x and x[name][0] != value]:
                found.append(f"{place}: {name} is overridden by {'; '.join(others)}")
        return found

    def not_given(self) -> str:
        """Return a warning if root has left root-owned files in another user's cluster folder."""
        try:
            return owners.not_given(self.path.rglob("*"), owners.owner_for(self.path), self.path)
        # Skip the check of the files' owners if reading them fails, as it may while another command
        # is changing the folder.
        except OSError:
            return ""

    def old_settings(self, host: str) -> Settings:
        """Return the settings that release 0.4.0 gave a host, or else the host's present ones."""
        found = {each.name: each.read_bytes() for each in (self._old / host).glob("*")}
        return settings.of_files(self.files(host) | found, self._old / host)

    def hold_level(self, *, is_held: bool) -> None:
        """Set or remove ETCD_HOLD_LEVEL, which keeps the cluster's feature level from rising.

        The setting is in shared.conf.
        """
        text = settings.decode(self.shared.read_bytes(), self.shared)
        text = re.sub(r"(?m)^[ \t]*ETCD_HOLD_LEVEL[ \t]*=.*\n?", "", text).removesuffix("\n")
        if is_held:
            text += "\nETCD_HOLD_LEVEL=true"
        disk.write(self.shared, encode(f"{text}\n"))
        self.refresh()

    def limit_bootstrap(self) -> None:
        """Lower each host's ETCD_BOOTSTRAP_EXPECT to the number of hosts, if it is higher."""
        size = len(self.hosts)
        for file in (each / "pykvd.conf" for each in self._folders("hosts")):
            disk.update(file, settings.expecting_at_most(file.read_bytes(), size))
        self.refresh()

    def refresh(self) -> None:
        """Copy shared.conf, the list of hosts and the backup key into each host's folder."""
        self.update_environments()
        if not self.shared.exists():
            self._convert()
        shared = settings.decode(self.shared.read_bytes(), self.shared)
        settings.typed(shared, self.shared)
        shared = f"ETCD_JOIN={','.join(url(each, 2380) for each in self.hosts)}\n{shared}"
        homes = self._folders("hosts")
        key = (self.admin / "backup.key").read_bytes()
        for file in (each / "pykvd.conf" for each in homes):
            disk.update(file, settings.with_shared(file.read_bytes(), shared, file))
        new = {each / "backup.key": key for each in homes}
        new |= {each / "install.sh": disk.packaged("install.sh") for each in homes}
        new[self.path / "deploy.sh"] = disk.packaged("deploy.sh")
        self._replace({file: data for file, data in new.items() if disk.content(file) != data})

    def _record(self) -> None:
        """Append a digest of the hosts' files to the `history` files, if those have changed."""
        homes = self._folders("hosts")
        content = b"".join(disk.content(home / name) for home in homes for name in HOST_FILES)
        data = history.encode(history.extended(self.history, content, self.hosts))
        for each in (self.admin, *homes) if homes else ():
            disk.update(each / "history", data)

    def _convert(self) -> None:
        """Convert a folder written by 0.4.0, which has no shared.conf, to the present layout.

        shared.conf is written last, so that an interrupted conversion can be rerun.
        """
        homes = self._folders("hosts")
        if not homes or any(settings.has_copy(disk.read(each / "pykvd.conf")) for each in homes):
            raise CommandError(f"{self.shared} is missing; each host's pykvd.conf has a copy")
        for home in homes:
            if not (self._old / home.name).exists():
                settings.parse(disk.read(home / "pykvd.conf"), home / "pykvd.conf")
                kept = {name: (home / name).read_bytes() for name in _SETTINGS}
                # Save each host's settings from release 0.4.0, so that edits made on the host can
                # be detected later by comparison. Include the administrator's backup.key, so that a
                # different key on a host counts as such an edit.
                disk.write_folder(self._old / home.name, kept | self._copies("backup.key"))
        shared, own = settings.split_old(
            {x: disk.read(self._old / x / "pykvd.conf") for x in self.hosts}
        )
        new = {}
        for home in homes:
            unit = (home / "pykvd.service").read_bytes()
            new[home / "pykvd.service"] = unit.replace(b"RestrictSUIDSGID=yes\n", b"")
            new[home / "pykvd.conf"] = encode(own[home.name])
        if (self.admin / "root.password").exists():
            shared += f"\n{REQUIRE_AUTH}"
        self._replace(new | {self.shared: encode(shared)})

    def add_user(self, name: str) -> Path:
        """Return a user's folder, first creating it with a new certificate if it is missing."""
        folder = self.path / "users" / name
        if not folder.exists():
            own = {"env": environment.new(folder, self.hosts)} | self._issue(folder)
            disk.write_folder(folder, own | self._copies("ca.crt"))
        self.update_environments()
        return folder

    def reissue(self, holder: Path) -> None:
        """Give the folder of a host or user a new key and certificate, and the present CAs."""
        new = self._copies("ca.crt") | self._issue(holder)
        self._replace({holder / name: data for name, data in new.items()})

    def renew(self) -> list[Path]:
        """Renew the key and certificate of every host, user and the admin; return their folders."""
        holders = self.holders()
        signer = self.authority.certificate
        new = {}
        # Add the signing CA to each ca.crt that lacks it: a reissued CA that was copied to
        # admin/ca.crt by hand has not reached the folders of hosts and users.
        for file in filter(Path.exists, (each / "ca.crt" for each in holders)):
            if signer not in (trusted := read_certificates(file)):
                new[file] = certificate_pem(*trusted, signer)
        for holder in holders:
            new |= {holder / name: data for name, data in self._issue(holder).items()}
        self._replace(new)
        self._warn_of_missing_certificates()
        return holders

    def begin_rotation(self, new: Authority) -> None:
        """Add a new CA to every ca.crt beside the old CA, and sign with the new CA from now on.

        The new CA may be the old one, reissued with the same key and a later end.
        """
        if self.is_rotating and not self._has_expired_authority():
            raise CommandError("a rotation has begun: go on with --renew, then --drop-old-ca")
        trusted = read_certificates(self.admin / "ca.crt")
        for old in trusted:
            has_same_key = old.public_key() == new.certificate.public_key()
            if has_same_key and old.not_valid_after_utc >= new.certificate.not_valid_after_utc:
                raise CommandError(
                    "the new CA has the key of the present one, and does not end later"
                )
        # Write the new CA's key last, so that nothing is signed by a CA that some folder does not
        # trust yet.
        bundle = self._trusting(certificate_pem(*trusted, new.certificate))
        self._replace(bundle | {self.admin / "ca.key": new.key_file})
        self._warn_of_missing_certificates()

    def end_rotation(self) -> None:
        """Finish a CA rotation: remove every CA but the signing one from each ca.crt."""
        if not self.is_rotating:
            raise CommandError("there is no old CA: --rotate-ca begins a rotation")
        for each in self.holders():
            if not self.authority.has_issued(read_certificates(each / "tls.crt")[0]):
                raise CommandError(f"{each / 'tls.crt'} is of the old CA: run --renew first")
        old = read_certificates(self.admin / "ca.crt")[0]
        self._replace(self._trusting(certificate_pem(self.authority.certificate)))
        if old == self.authority.certificate:
            raise CommandError("--rotate-ca was interrupted before it wrote the key: run it again")
        self._warn_of_missing_certificates()

    def _warn_of_missing_certificates(self) -> None:
        """Name the hosts and users that are no `holders`, because their certificate is missing.

        They get no new one unasked: deleting it may have been a way to retire them.
        """
        remedies = {"hosts/[!.]*/pykvd.conf": "--add", "users/[!.]*/env": "--user-cert"}
        for pattern, flag in remedies.items():
            for folder in sorted(each.parent for each in self.path.glob(pattern)):
                if not (folder / "tls.crt").exists():
                    self._warn(
                        f"{folder / 'tls.crt'} is missing, so {folder.name} was left out: "
                        f"`{self.command('init', flag, folder.name)}` issues a new certificate"
                    )

    def holders(self) -> list[Path]:
        """Return the folders of the hosts, the users and the administrator; each has a certificate.

        The administrator's is last, so that a step which was interrupted can be repeated.
        """
        return [*self._folders("hosts"), *self._folders("users"), self.admin]

    def _folders(self, kind: str) -> list[Path]:
        return sorted(each.parent for each in self.path.glob(f"{kind}/[!.]*/tls.crt"))

    def _trusting(self, bundle: bytes) -> dict[Path, bytes]:
        return {each / "ca.crt": bundle for each in self.holders()}

    def _issue(self, folder: Path) -> dict[str, bytes]:
        self._warn_if_ca_ends_first()
        if folder.parent == self.path / "hosts":
            return self.authority.issue(MEMBER, (folder.name, *_LOCAL), self._days)
        return self.authority.issue("root" if folder == self.admin else folder.name, (), self._days)

    def _warn_if_ca_ends_first(self) -> None:
        end = self.authority.certificate.not_valid_after_utc
        if self._has_warned_of_ca or end >= datetime.now(UTC) + timedelta(days=self._days):
            return
        self._has_warned_of_ca = True
        self._warn(
            f"the CA ends on {shown(end)}, so new certificates end then too, and not after "
            f"{self._days} days. Before that date, rotate the CA: "
            f"`{self.command('init', '--rotate-ca')}` creates a new one, or takes your own, "
            "new or reissued, with --ca-cert and --ca-key"
        )

    def _copies(self, *names: str) -> dict[str, bytes]:
        return {name: (self.admin / name).read_bytes() for name in names}

    def _write_host(self, host: str, configuration: str) -> None:
        content = self._first_files(host, configuration) | self._copies("ca.crt", "backup.key")
        disk.write_folder(self.path / "hosts" / host, content)

    def _first_files(self, host: str, configuration: str) -> dict[str, bytes]:
        own = {"pykvd.conf": encode(configuration)} | self._issue(self.path / "hosts" / host)
        return own | {name: disk.packaged(name) for name in ("pykvd.service", "install.sh")}

    def _make_directory(self, path: Path) -> None:
        # A cluster folder that root creates stays root's, whoever owns its parent, because it has
        # the key of the CA.
        owner = owners.owner_for(self.path) if self.path.exists() else None
        durable.make_directory(path.absolute(), 0o700, 0o700, owner=owner)

    def _replace(self, new: Mapping[Path, bytes]) -> None:
        """Overwrite files of the cluster's folder, keeping their old versions in `replaced/`.

        The files are written in the given order, and the change is recorded in the folder's
        history.
        """
        places = (self.path / "replaced" / str(number) for number in count(1))
        kept = next(each for each in places if not each.exists())
        for path in filter(Path.exists, new):
            copy = kept / path.relative_to(self.path)
            self._make_directory(copy.parent)
            disk.write(copy, path.read_bytes())
        for path, data in new.items():
            disk.write(path, data)
        self._record()


def _typed(path: Path) -> dict[str, tuple[str, str]]:
    return settings.typed(settings.decode(path.read_bytes(), path), path)
