"""init: writes the files of a cluster, and later renews and adds to them."""

import os
import shlex
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from pykvctl.errors import BadArgumentsError, CommandError
from pykvctl.options.command import command, flag
from pykvctl.provisioning.hosts import DIRECTORY, check_user, parse_hosts, shared_settings, url
from pykvctl.session import Session
from pykvctl.terminal.prompt import read_password
from pykvd.common.files.oserrors import opening
from pykvd.common.flags.values import BOOL, INT, PATH, STRING, Counted
from pykvd.common.gotext.durations import DAY
from pykvd.common.platforms import open_descriptor, require_unix

if TYPE_CHECKING:
    from pykvctl.provisioning.authority import Authority
    from pykvctl.provisioning.folder import ClusterFolder

DAYS = 365
MAX_DAYS = 36500
#: The flag --dir. Its value is None if it is not given, because only then the shell can object.
DIR = flag(
    "--dir", "directory", type=PATH, default=None, help=f"The cluster's folder ({DIRECTORY})"
)


@command(
    "init",
    usage="init [options] [<host>...]",
    short_help="Writes certificates and settings for the hosts of a cluster",
    help="Hosts are names or IP addresses. Each gets a folder with all that its member needs, and\n"
    "the administrator one with the CA. No connection is opened and nothing is overwritten:\n"
    "files that --renew and a rotation replace are kept in the folder `replaced`.",
)
@DIR
@flag("--backup-to", type=STRING, default=None, help="Object store or shared directory for backups")
@flag("--ca-cert", type=PATH, default=None, help="Certificate of an existing CA to use")
@flag("--ca-key", type=PATH, default=None, help="Key of that CA; it is copied")
@flag(
    "--days", type=Counted(INT, DAY), default=DAYS, help="Days for which new certificates are valid"
)
@flag("--add", type=BOOL, default=False, help="Add the hosts to the cluster")
@flag("--user-cert", type=STRING, default=None, help="Issue a certificate for this user")
@flag("--renew", type=BOOL, default=False, help="Renew the certificates of all hosts and users")
@flag("--rotate-ca", type=BOOL, default=False, help="Trust a new CA, too, and sign with it")
@flag("--drop-old-ca", type=BOOL, default=False, help="Trust only the new CA, after --renew")
@flag("--refresh", type=BOOL, default=False, help="Copy shared.conf to the folders of the hosts")
def init(
    session: Session,
    args: list[str],
    directory: str | None,
    backup_to: str | None,
    ca_cert: str | None,
    ca_key: str | None,
    days: int,
    add: bool,
    user_cert: str | None,
    renew: bool,
    rotate_ca: bool,
    drop_old_ca: bool,
    refresh: bool,
) -> None:
    """Create or change the cluster's folder as the flags say, and print the next steps."""
    require_unix("pykvctl init")
    jobs = [add, user_cert is not None, renew, rotate_ca, drop_old_ca, refresh]
    is_new = not any(jobs)
    if sum(jobs) > 1:
        raise BadArgumentsError(
            "give only one of --add, --user-cert, --renew, --rotate-ca, --drop-old-ca and --refresh"
        )
    if (is_new or add) != bool(args):
        raise BadArgumentsError(
            "hosts are for a new cluster and for --add"
            if args
            else "init needs the names or addresses of the hosts"
        )
    if backup_to is not None and not is_new:
        raise BadArgumentsError("--backup-to is for a new cluster: later, edit shared.conf")
    if (ca_cert, ca_key) != (None, None) and not (ca_cert and ca_key and (is_new or rotate_ca)):
        raise BadArgumentsError("give both --ca-cert and --ca-key, to a new cluster or --rotate-ca")
    if not 1 <= days <= MAX_DAYS:
        raise BadArgumentsError(f"--days must be from 1 to {MAX_DAYS}")
    hosts = parse_hosts(args)

    with chosen_folder(session, directory, days) as folder, ExitStack() as stack:
        # Lock the folder: two concurrent renewals or CA rotations could leave the private key of
        # the first beside the certificate of the second.
        if (renew or rotate_ca or drop_old_ca) and folder.path.is_dir():
            stack.enter_context(locked(folder.path))
        if is_new:
            shared = shared_settings(backup_to or "")
            folder.create(hosts, shared, _authority(session, ca_cert, ca_key))
            text = _created(folder)
        elif not (folder.admin / "ca.crt").exists():
            raise no_folder(folder)
        elif add:
            folder.add_hosts(hosts)
            text = _added(folder, hosts)
        elif user_cert is not None:
            text = _certify(folder, user_cert)
        elif refresh:
            folder.refresh()
            for warning in folder.warnings():
                session.warn(warning)
            text = "The folders of the hosts have the settings of shared.conf."
        elif renew:
            text = _renew(folder)
        elif rotate_ca:
            folder.begin_rotation(_authority(session, ca_cert, ca_key))
            text = _rotation_begun(folder)
        else:
            folder.end_rotation()
            text = _changed(folder, "Each ca.crt now has only the new CA.")
        folder.update_environments()
        session.streams.line(text)
        if hosts and (size := len(folder.hosts)) % 2 == 0:
            session.warn(f"{size} members tolerate no more failures than {size - 1}")
    if is_new and not backup_to:
        session.warn("no backups are made until ETCD_BACKUP_TO is set in shared.conf")


def no_folder(folder: "ClusterFolder") -> CommandError:
    """Return the error for a --dir that is not a cluster folder written by `init`."""
    return CommandError(
        f"{folder.path} is not a folder that init has written: see --dir. "
        f"If it is lost, `{folder.command('hosts', 'recover', 'HOST')}` rebuilds it"
    )


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Lock a cluster's folder; raises CommandError if another command has locked it."""
    # Import late: Windows has no fcntl, but must be able to show this command's help.
    import fcntl  # noqa: PLC0415

    with ExitStack() as stack:
        stack.callback(os.close, lock := open_descriptor(directory, os.O_RDONLY))
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise CommandError(f"another command is using {directory}") from None
        except OSError:
            # Some file systems have no locks; go on without a lock there.
            pass
        yield


@contextmanager
def chosen_folder(
    session: Session, directory: str | None, days: int = DAYS
) -> Iterator["ClusterFolder"]:
    """Yield the folder of --dir, or else the default folder unless the shell contradicts it."""
    if directory == "":
        raise BadArgumentsError("--dir is empty")
    path = Path(directory or DIRECTORY)
    with cluster_folder(session, path, days, is_named=bool(directory)) as folder:
        from pykvctl.provisioning.shell import check_against_shell  # noqa: PLC0415  # slow

        check_against_shell(session, folder)
        yield folder


@contextmanager
def cluster_folder(
    session: Session, path: Path, days: int = DAYS, *, is_named: bool = False
) -> Iterator["ClusterFolder"]:
    """Yield a cluster's folder; an OSError in the block becomes a CommandError naming the file."""
    require_unix("a cluster's folder")
    from pykvctl.provisioning.folder import ClusterFolder  # noqa: PLC0415  # slow to import
    from pykvctl.provisioning.history import DamagedError  # noqa: PLC0415

    ask = partial(read_password, session.streams)
    folder = ClusterFolder(path, ask, days, session.warn, is_named=is_named)
    try:
        yield folder
        if warning := folder.not_given():
            session.warn(warning)
    except DamagedError as error:
        recovering = folder.command("hosts", "recover")
        raise CommandError(f"{error}: delete it, and run `{recovering}`") from None
    except BrokenPipeError:
        raise
    except OSError as error:
        raise CommandError(opening(error)) from None


def _authority(session: Session, certificate: str | None, key: str | None) -> "Authority":
    from pykvctl.provisioning.authority import Authority  # noqa: PLC0415  # slow to import

    if certificate and key:
        return Authority.load(Path(certificate), Path(key), partial(read_password, session.streams))
    return Authority.new()


def _created(folder: "ClusterFolder") -> str:
    return f"""\
Wrote a folder for each host in {folder.path / "hosts"}, and yours in {folder.admin}.
Keep them secret, and keep a copy: yours has the CA and the key of the backups.

Next, look at {folder.shared}, install pykvd, and start the members. This takes ssh and sudo:
  {folder.command("hosts", "install", "WHEEL_OR_CHECKOUT")}
  {folder.command("hosts", "apply")}
Create root and enable auth; until then no application is served:
  . {shlex.quote(str(folder.admin / "env"))}
  pykvctl auth init
Give each application a user and a prefix, and check the cluster:
  pykvctl auth app shop /shop/
  pykvctl doctor"""


def _added(folder: "ClusterFolder", hosts: list[str]) -> str:
    return f"""\
Wrote a folder for each new host in {folder.path / "hosts"}.

Next, install the cluster's release there, and start them. They join by themselves:
  {folder.command("hosts", "install", "WHEEL_OR_CHECKOUT", *hosts)}
  {folder.command("hosts", "apply")}
Add to the endpoints of clients:
  {",".join(url(host, 2379) for host in hosts)}"""


def _certify(folder: "ClusterFolder", name: str) -> str:
    check_user(name)
    known = folder.path / "users" / name
    if name not in folder.users and (known / "env").exists():
        folder.reissue(known)
        return f"Wrote a new key and certificate to {known}: give the user this folder."
    if known.exists():
        raise CommandError(f"{known} exists: --renew renews it")
    return f"""\
Wrote {folder.add_user(name)}. Its file env has the variables for clients.
With auth on, give the user its roles:
  pykvctl user add {name} --no-password
  pykvctl user grant-role {name} ROLE"""


def _renew(folder: "ClusterFolder") -> str:
    from pykvctl.provisioning import expiry  # noqa: PLC0415  # slow to import

    ends = expiry.renew(folder)
    return _changed(folder, f"Renewed {len(ends)} certificates.", details=ends)


def _rotation_begun(folder: "ClusterFolder") -> str:
    from pykvctl.provisioning import expiry  # noqa: PLC0415  # slow to import

    what = "Each ca.crt now has the old CA and a new one."
    if fault := expiry.expired(folder, folder.hosts):
        return f"""\
{what} The files before that are in {folder.path / "replaced"}.

Next, renew at once, because {fault}:
  {folder.command("hosts", "apply", "--renew")}
Then give each user its folder in {folder.path / "users"}, and restart the applications."""
    return _changed(folder, what, "--renew")


def _changed(
    folder: "ClusterFolder", what: str, then: str = "", details: Sequence[str] = ()
) -> str:
    if not then and folder.is_rotating:
        then = "--drop-old-ca"
    again = f"""
Restart the applications: many read their files only once. Only when all have the new ones:
  {folder.command("init", then)}"""
    done = "\n".join([f"{what} The files before that are in {folder.path / 'replaced'}.", *details])
    return f"""\
{done}

Next, give each user its folder in {folder.path / "users"}, and the members theirs:
  {folder.command("hosts", "apply")}{again if then else ""}"""
