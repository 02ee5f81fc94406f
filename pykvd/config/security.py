"""Options of transport security and of authentication."""

from pykvd.config.fields import Bool, Counted, FilePath, Int, Strings
from pykvd.config.options import (
    BOOL,
    LIST,
    LIST_SET,
    ORIGINS,
    PATH,
    SECONDS,
    TEXT,
    TEXT_SET,
    UINT,
    YEARS,
    Options,
    option,
)

_CLIENT = "client-transport-security."
_PEER = "peer-transport-security."


class ClientSecurityOptions(Options):
    """TLS of the client listeners, and the hosts and origins allowed for HTTP."""

    cert_file: FilePath = option(
        "", PATH, "Server certificate for client traffic.", file=_CLIENT + "cert-file"
    )
    key_file: FilePath = option("", PATH, "Key of --cert-file.", file=_CLIENT + "key-file")
    client_cert_file: FilePath = option(
        "",
        PATH,
        "Certificate that the server presents when it is its own client.",
        file=_CLIENT + "client-cert-file",
    )
    client_key_file: FilePath = option(
        "", PATH, "Key of --client-cert-file.", file=_CLIENT + "client-key-file"
    )
    client_cert_auth: Bool = option(
        False, BOOL, "Require and verify client certificates.", file=_CLIENT + "client-cert-auth"
    )
    trusted_ca_file: FilePath = option(
        "", PATH, "CA bundle for client certificates.", file=_CLIENT + "trusted-ca-file"
    )
    client_crl_file: FilePath = option("", PATH, "Revoked client certificates.", file="")
    client_cert_allowed_hostname: Strings = option(
        (),
        LIST_SET,
        "Host names accepted in client certificates.",
        file=_CLIENT + "allowed-hostname",
    )
    auto_tls: Bool = option(
        False, BOOL, "Generate a self-signed certificate for clients.", file=_CLIENT + "auto-tls"
    )
    self_signed_cert_validity: Counted = option(
        1, YEARS, "Validity of generated certificates, in years."
    )
    cipher_suites: Strings = option((), LIST, "Cipher suites of TLS 1.2, by Go's names.")
    tls_min_version: str = option("TLS1.2", TEXT, "Minimum TLS version: TLS1.2 or TLS1.3.")
    tls_max_version: str = option("", TEXT, "Maximum TLS version; empty means the newest known.")
    cors: Strings = option((), ORIGINS, "Other origins whose web pages may call; * is all.")
    host_whitelist: Strings = option(
        ("*",), TEXT_SET, "Host names accepted in plain HTTP requests."
    )


class PeerSecurityOptions(Options):
    """The options of TLS between members."""

    peer_cert_file: FilePath = option(
        "", PATH, "Certificate for peer traffic.", file=_PEER + "cert-file"
    )
    peer_key_file: FilePath = option("", PATH, "Key of --peer-cert-file.", file=_PEER + "key-file")
    peer_client_cert_file: FilePath = option(
        "", PATH, "Certificate presented to other members.", file=_PEER + "client-cert-file"
    )
    peer_client_key_file: FilePath = option(
        "", PATH, "Key of --peer-client-cert-file.", file=_PEER + "client-key-file"
    )
    peer_client_cert_auth: Bool = option(
        False, BOOL, "Require and verify peer certificates.", file=_PEER + "client-cert-auth"
    )
    peer_trusted_ca_file: FilePath = option(
        "", PATH, "CA bundle for peer certificates.", file=_PEER + "trusted-ca-file"
    )
    peer_crl_file: FilePath = option("", PATH, "Revoked peer certificates.", file="")
    peer_cert_allowed_cn: Strings = option(
        (), LIST_SET, "Common names accepted in peer certificates.", file=_PEER + "allowed-cn"
    )
    peer_cert_allowed_hostname: Strings = option(
        (), LIST_SET, "Host names accepted in peer certificates.", file=_PEER + "allowed-hostname"
    )
    peer_auto_tls: Bool = option(
        False, BOOL, "Generate a self-signed certificate for peers.", file=_PEER + "auto-tls"
    )
    peer_skip_client_san_verification: Bool = option(
        False,
        BOOL,
        "Do not check the host name in peer client certificates.",
        file=_PEER + "skip-client-san-verification",
        was="experimental-peer-skip-client-san-verification",
    )


class AuthOptions(Options):
    """The options of authentication: tokens, and the hashing of passwords."""

    require_auth: Bool = option(
        False, BOOL, "While auth is off, serve the v3 API only to the client certificate of root."
    )
    auth_token: str = option(
        "simple",
        TEXT,
        "Token type: simple, or jwt,pub-key=..,priv-key=..,sign-method=..,ttl=..",
    )
    auth_token_ttl: Counted = option(300, SECONDS, "TTL of a simple token, in seconds.")
    bcrypt_cost: Int = option(10, UINT, "bcrypt cost of password hashes, 4 to 31.")
