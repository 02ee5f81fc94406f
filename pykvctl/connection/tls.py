"""The TLS flags as settings of `pykvd.client`; unusable files are refused as by etcdctl."""

import ssl

from pykvctl.errors import BadArgumentsError
from pykvctl.options.global_flags import GlobalFlags
from pykvd.client.wire.tls import TLS, load_identity
from pykvd.common.pem import is_der


def check_files(flags: GlobalFlags) -> None:
    """Raise BadArgumentsError for a file that is missing or holds something else."""
    if bool(flags.cert) != bool(flags.key):
        raise BadArgumentsError(
            f"KeyFile and CertFile must both be present[key: {flags.key}, cert: {flags.cert}]"
        )
    ca, _, cert = _read(flags.cacert), _read(flags.key), _read(flags.cert)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if ca is not None:
        try:
            context.load_verify_locations(cafile=flags.cacert)
        except ssl.SSLError:
            if is_der(ca):
                raise BadArgumentsError(f"tls: ca {flags.cacert}: it is DER, not PEM") from None
            raise BadArgumentsError("x509: malformed tbs certificate") from None
    if cert is not None:

        def passphrase() -> str:
            """Without this OpenSSL would ask at the terminal."""
            raise BadArgumentsError(
                f"tls: key {flags.key} is encrypted: decrypt it with `openssl pkey -in {flags.key}`"
            )

        try:
            load_identity(context, flags.cert, flags.key, passphrase)
        except ValueError as error:
            raise BadArgumentsError(str(error)) from None


def _read(path: str) -> bytes | None:
    if not path:
        return None
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise BadArgumentsError(f"open {path}: {reason}") from None


def tls_settings(flags: GlobalFlags) -> TLS:
    """The settings for connections with TLS."""
    return TLS(
        ca=flags.cacert or None,
        cert=flags.cert or None,
        key=flags.key or None,
        server_name=None if flags.insecure_discovery else flags.discovery_srv or None,
        verify=not flags.insecure_skip_tls_verify,
    )
