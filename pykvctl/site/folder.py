"""The folder of a cluster, which is all that `pykvctl init` knows of it.

    deploy.sh     installs each host's folder over ssh
    admin/        the CA, root's certificate and password, env
    hosts/HOST/   certificate, backup key, pykvd.conf, the unit, install.sh
    users/USER/   certificate, env
    replaced/N/   the files that a renewal or a step of a rotation has replaced

Errors are CommandError, and OSError with the name of the file.
"""

import os
import secrets
import shlex
import shutil
import tempfile
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from importlib.resources import files
from itertools import count
from pathlib import Path

from pykvctl.errors import CommandError
from pykvctl.site.authority import Authority, read_certificates
from pykvctl.site.hosts import MEMBER, settings, shared_part, url
from pykvd.common import durable
from pykvd.net.tls.issuing import certificate_pem

#: By suffix. Other files are for their owner alone: settings, too, may get credentials.
_MODES = {".crt": 0o644, ".service": 0o644, ".sh": 0o755}
#: Members' certificates also serve clients on the same machine.
_LOCAL = ("localhost", "127.0.0.1", "::1")


class ClusterFolder:
    """The folder at `path`. `ask` prompts for the passphrase of an encrypted CA."""

    def __init__(self, path: Path, ask: Callable[[str], str], days: int) -> None:
        """New certificates last for `days`."""
        self.path = path
        self.admin = path / "admin"
        self._ask = ask
        self._days = days

    @cached_property
    def authority(self) -> Authority:
        """The CA that signs; during a rotation the new one."""
        return Authority.load(self.admin / "ca.crt", self.admin / "ca.key", self._ask)

    @property
    def hosts(self) -> list[str]:
        """The hosts that have a folder."""
        return [each.name for each in self._folders("hosts")]

    @property
    def is_rotating(self) -> bool:
        """Whether an old CA is still trusted."""
        return len(read_certificates(self.admin / "ca.crt")) > 1

    def create(self, hosts: Sequence[str], shared: str, authority: Authority) -> None:
        """Write the files of a new cluster, all or none. `shared` are the settings of all hosts."""
        made = [self.admin, self.path / "hosts", self.path / "deploy.sh"]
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
            "env": _environment(self.admin, hosts),
        }
        _write_folder(self.admin, admin | self._issue(self.admin))
        try:
            for host in hosts:
                self._write_host(host, settings(host, hosts, shared, bootstraps=True))
            _write(self.path / "deploy.sh", _packaged("deploy.sh"))
        except BaseException:
            for each in made:
                shutil.rmtree(each, ignore_errors=True)
            raise

    def add_hosts(self, new: Sequence[str]) -> None:
        """Write the folders of further hosts, with the settings of the first one."""
        known = self.hosts
        for host in new:
            if host in known:
                raise CommandError(f"{self.path / 'hosts' / host} exists: --renew renews it")
        if not known:
            raise CommandError(f"{self.path / 'hosts'} has no host to take the settings from")
        model = self.path / "hosts" / known[0] / "pykvd.conf"
        shared = shared_part(os.fsdecode(model.read_bytes()))
        if not shared:
            raise CommandError(f"{model} no longer says which settings are the same on all members")
        for host in new:
            self._write_host(host, settings(host, [*known, *new], shared, bootstraps=False))

    def add_user(self, name: str) -> Path:
        """The folder of a user; written unless it exists."""
        folder = self.path / "users" / name
        if not folder.exists():
            own = {"env": _environment(folder, self.hosts)} | self._issue(folder)
            _write_folder(folder, own | self._copies("ca.crt"))
        return folder

    def renew(self) -> list[Path]:
        """Give every holder a new key and certificate; returns their folders."""
        holders = self._holders()
        self._replace(
            {each / name: data for each in holders for name, data in self._issue(each).items()}
        )
        return holders

    def begin_rotation(self, new: Authority) -> None:
        """Have all trust a new CA beside the old one, and sign with it from now on."""
        if self.is_rotating:
            raise CommandError("a rotation has begun: go on with --renew, then --drop-old-ca")
        (old,) = read_certificates(self.admin / "ca.crt")
        if old.public_key() == new.certificate.public_key():
            raise CommandError("the new CA has the key of the present one")
        # The key last: nothing is signed by a CA that some folder does not trust.
        bundle = self._trusting(certificate_pem(old, new.certificate))
        self._replace(bundle | {self.admin / "ca.key": new.key_file})

    def end_rotation(self) -> None:
        """Have all trust only the CA that signs."""
        if not self.is_rotating:
            raise CommandError("there is no old CA: --rotate-ca begins a rotation")
        for each in self._holders():
            if not self.authority.has_issued(read_certificates(each / "tls.crt")[0]):
                raise CommandError(f"{each / 'tls.crt'} is of the old CA: run --renew first")
        old = read_certificates(self.admin / "ca.crt")[0]
        self._replace(self._trusting(certificate_pem(self.authority.certificate)))
        if old == self.authority.certificate:
            raise CommandError("--rotate-ca was interrupted before it wrote the key: run it again")

    def _folders(self, kind: str) -> list[Path]:
        return sorted(each.parent for each in self.path.glob(f"{kind}/[!.]*/tls.crt"))

    def _holders(self) -> list[Path]:
        """The administrator last, so that a step which was interrupted can be repeated."""
        return [*self._folders("hosts"), *self._folders("users"), self.admin]

    def _trusting(self, bundle: bytes) -> dict[Path, bytes]:
        return {each / "ca.crt": bundle for each in self._holders()}

    def _issue(self, folder: Path) -> dict[str, bytes]:
        if folder.parent == self.path / "hosts":
            return self.authority.issue(MEMBER, (folder.name, *_LOCAL), self._days)
        return self.authority.issue("root" if folder == self.admin else folder.name, (), self._days)

    def _copies(self, *names: str) -> dict[str, bytes]:
        return {name: (self.admin / name).read_bytes() for name in names}

    def _write_host(self, host: str, configuration: str) -> None:
        folder = self.path / "hosts" / host
        own = {"pykvd.conf": os.fsencode(configuration)} | self._issue(folder)
        fixed = {name: _packaged(name) for name in ("pykvd.service", "install.sh")}
        _write_folder(folder, own | fixed | self._copies("ca.crt", "backup.key"))

    def _replace(self, new: Mapping[Path, bytes]) -> None:
        """Replace files, in order, after all of them have been copied to `replaced`."""
        places = (self.path / "replaced" / str(number) for number in count(1))
        kept = next(each for each in places if not each.exists())
        for path in filter(Path.exists, new):
            copy = kept / path.relative_to(self.path)
            durable.make_directory(copy.parent.absolute(), 0o700, 0o700)
            _write(copy, path.read_bytes())
        for path, data in new.items():
            _write(path, data)


def _environment(folder: Path, hosts: Sequence[str]) -> bytes:
    """Variables for pykvctl, etcdctl and `Client.from_env`, for a shell to read."""
    values = {
        "ENDPOINTS": ",".join(url(host, 2379) for host in hosts),
        "CACERT": folder.resolve() / "ca.crt",
        "CERT": folder.resolve() / "tls.crt",
        "KEY": folder.resolve() / "tls.key",
    }
    lines = (f"export ETCDCTL_{name}={shlex.quote(str(each))}\n" for name, each in values.items())
    return os.fsencode("".join(lines))


def _packaged(name: str) -> bytes:
    return (files("pykvctl.site") / "files" / name).read_bytes()


def _write(path: Path, data: bytes) -> None:
    durable.write_file(path, data, _MODES.get(path.suffix, 0o600))


def _write_folder(path: Path, content: Mapping[str, bytes]) -> None:
    """Write a new folder, whole or not at all."""
    durable.make_directory(path.parent.absolute(), 0o700, 0o700)
    unfinished = Path(tempfile.mkdtemp(prefix=".", dir=path.parent))
    try:
        for name, data in content.items():
            _write(unfinished / name, data)
        durable.rename(unfinished, path)
    finally:
        shutil.rmtree(unfinished, ignore_errors=True)
