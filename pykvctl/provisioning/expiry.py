"""The dates of a folder's certificates: what a renewal achieved, and what cannot be deployed."""

from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path

from pykvctl.errors import CommandError
from pykvctl.provisioning.authority import has_expired, is_issuer, read_certificates, shown
from pykvctl.provisioning.folder import ClusterFolder


def renew(folder: ClusterFolder) -> list[str]:
    """Renew all certificates; returns a line with the new end date of each."""
    before = {holder: _end(holder) for holder in folder.holders()}
    lines = []
    for holder in folder.renew():
        end = _end(holder)
        remark = "" if end > before[holder] else ", no later than before"
        lines.append(f"  {holder.relative_to(folder.path)}: valid until {shown(end)}{remark}")
    return lines


def expired(folder: ClusterFolder, hosts: Iterable[str]) -> str:
    """Describe the first expired certificate or CA of the administrator or hosts, else ""."""
    for holder in _holders(folder, hosts):
        certificate = read_certificates(holder / "tls.crt")[0]
        issuers = [x for x in read_certificates(holder / "ca.crt") if is_issuer(x, certificate)]
        if issuers and all(map(has_expired, issuers)):
            end = max(each.not_valid_after_utc for each in issuers)
            return f"the CA of {holder / 'tls.crt'} expired on {shown(end)}"
        if has_expired(certificate):
            return f"{holder / 'tls.crt'} expired on {shown(certificate.not_valid_after_utc)}"
    return ""


def refuse_invalid(folder: ClusterFolder, hosts: list[str], *, is_restore: bool = False) -> None:
    """Raise CommandError, with advice, if a certificate has expired or is not yet valid.

    Deploying such certificates would only end in a long wait for members that cannot be healthy.
    """
    if fault := expired(folder, hosts):
        # If the user is restoring a backup, advise renewing the certificates with `init --renew`.
        # The usual `hosts apply --renew` would start an empty cluster on new hosts, and is refused
        # while a restore is unfinished.
        steps = [("init", "--renew") if is_restore else ("hosts", "apply", "--renew")]
        if has_expired(read_certificates(folder.admin / "ca.crt")[-1]):
            steps.insert(0, ("init", "--rotate-ca"))
        commands = " and ".join(f"`{folder.command(*step)}`" for step in steps)
        then = "the restore, which deploys the new certificates" if is_restore else "this command"
        raise CommandError(f"{fault}, so no host was changed. Run {commands}, then rerun {then}")
    for holder in _holders(folder, hosts):
        begin = read_certificates(holder / "tls.crt")[0].not_valid_before_utc
        if begin > datetime.now(UTC):
            raise CommandError(
                f"{holder / 'tls.crt'} is valid only from {shown(begin)}, so no host was changed. "
                "Check this machine's clock. If it is right, run "
                f"`{folder.command('init', '--renew')}`, then rerun this command"
            )


def _holders(folder: ClusterFolder, hosts: Iterable[str]) -> list[Path]:
    return [*map(folder.home, hosts), folder.admin]


def _end(holder: Path) -> datetime:
    """Return when the certificate in a folder expires.

    A damaged certificate counts as expired, because a renewal replaces it.
    """
    try:
        return read_certificates(holder / "tls.crt")[0].not_valid_after_utc
    except (CommandError, FileNotFoundError):
        return datetime.min.replace(tzinfo=UTC)
