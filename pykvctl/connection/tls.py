"""The TLS flags as settings of `pykvd.client`; unusable files are refused as by etcdctl."""

import os

from pykvctl.errors import BadArgumentsError
from pykvctl.options.global_flags import GlobalFlags
from pykvd.client.wire.tls import TLS, FlagTls
from pykvd.common.certificates.contexts import new_client_context
from pykvd.common.certificates.pem import DER, PemError, load_ca, load_key_pair
from pykvd.common.files.oserrors import opening


def check_files(flags: GlobalFlags) -> None:
    """Raise BadArgumentsError for a file that is missing or holds something else."""
    if bool(flags.cert) != bool(flags.key):
        raise BadArgumentsError(
            f"KeyFile and CertFile must both be present[key: {flags.key}, cert: {flags.cert}]"
        )
    context = new_client_context()
    try:
        if flags.cacert:
            load_ca(context, flags.cacert)
        if flags.cert:
            # Check the key file first: if both key and certificate are missing, etcdctl names the
            # key.
            os.stat(flags.key)
            load_key_pair(context, flags.cert, flags.key)
    except OSError as error:
        raise BadArgumentsError(opening(error)) from None
    except PemError as error:
        if error.role == "ca" and error.fault != DER:
            raise BadArgumentsError("x509: malformed tbs certificate") from None
        raise BadArgumentsError(str(error)) from None


def tls_settings(flags: GlobalFlags) -> TLS:
    """Convert the global flags to the TLS settings of `pykvd.client`."""
    return FlagTls(
        ca=flags.cacert or None,
        cert=flags.cert or None,
        key=flags.key or None,
        server_name=None if flags.insecure_discovery else flags.discovery_srv or None,
        verify=not flags.insecure_skip_tls_verify,
    )
