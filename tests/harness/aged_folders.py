"""Changes the dates of the certificates that `pykvctl init` wrote, so that tests need not wait."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

YESTERDAY = -timedelta(days=1)


def redated(folder: Path, file: Path, left: timedelta) -> bytes:
    """The last certificate in `file`, signed again by the folder's CA to end after `left`."""
    key = load_pem_private_key((folder / "admin/ca.key").read_bytes(), None)
    old = x509.load_pem_x509_certificates(file.read_bytes())[-1]
    end = datetime.now(UTC) + left
    draft = x509.CertificateBuilder(
        old.issuer,
        old.subject,
        old.public_key(),
        x509.random_serial_number(),
        not_valid_before=min(end, datetime.now(UTC)) - timedelta(days=365),
        not_valid_after=end,
        extensions=list(old.extensions),
    )
    return draft.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)


def end_certificates(folder: Path, left: timedelta, holders: str = "**") -> None:
    """Let the certificates of the holders that match a pattern end after `left`."""
    for file in folder.glob(f"{holders}/tls.crt"):
        if "replaced" not in file.parts:
            file.write_bytes(redated(folder, file, left))


def end_ca(folder: Path, left: timedelta) -> None:
    """Let the CA that signs end after `left`, in each folder that trusts it."""
    present = x509.load_pem_x509_certificates((folder / "admin/ca.crt").read_bytes())[-1]
    shorter = redated(folder, folder / "admin/ca.crt", left)
    for file in folder.rglob("ca.crt"):
        file.write_bytes(file.read_bytes().replace(present.public_bytes(Encoding.PEM), shorter))
