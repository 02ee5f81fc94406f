"""Signed JSON Web Tokens (RFC 7519), valid on every member that has the key.

Claims, as etcd's: `username`, `revision` (of the auth store, at login), `exp`. The header's
algorithm must be the configured one: a token cannot choose how it is checked.

A further claim, `pykvd_cluster`, has the cluster's ID. A restore takes the auth revision back, so
only the new ID tells that a token is from before it. Tokens of other issuers lack the claim.
"""

import warnings
from collections.abc import Callable
from math import inf
from typing import Any

import jwt
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from jwt.warnings import InsecureKeyLengthWarning

from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.files.text import as_utf8
from pykvd.common.logs import get_logger
from pykvd.store.auth.identity import Identity

#: The classes that the private and the public key must have, by the first two letters of the JWT
#: algorithm.
_KEY_TYPES: dict[str, tuple[type, type]] = {
    "RS": (rsa.RSAPrivateKey, rsa.RSAPublicKey),
    "PS": (rsa.RSAPrivateKey, rsa.RSAPublicKey),
    "ES": (ec.EllipticCurvePrivateKey, ec.EllipticCurvePublicKey),
    "Ed": (ed25519.Ed25519PrivateKey, ed25519.Ed25519PublicKey),
}
METHODS = frozenset(
    {f"{kind}{bits}" for kind in ("RS", "PS", "ES", "HS") for bits in (256, 384, 512)} | {"EdDSA"}
)
#: How many verified tokens are remembered, so that their signatures are checked only once.
REMEMBERED = 4096
#: The recommended length of an HMAC secret: a shorter secret is easier to guess than the signature
#: (RFC 7518 3.2).
HMAC_SECRET_BYTES = 32
VERIFY_ONLY = Code.UNKNOWN, "auth: token signing attempted with verify-only key"

#: The JWT claim with the ID of the cluster that issued the token. A token that pykvd has not issued
#: may lack it.
_CLUSTER_CLAIM = "pykvd_cluster"
_MAX_REVISION = (1 << 64) - 1
# Turn off PyJWT's checks of the other registered claims: etcd checks only the expiry and "not
# before".
_OPTIONS: Any = {f"verify_{claim}": False for claim in ("aud", "iss", "iat", "sub", "jti")}

# The errors that decoding an invalid JWT can raise. RecursionError comes from deeply nested JSON,
# OverflowError from numbers too large for dates.
_BAD_TOKEN = (jwt.PyJWTError, ValueError, TypeError, RecursionError, OverflowError)

_log = get_logger("auth")


class UnusableKeyError(ValueError):
    """The keys configured for JWT cannot be used; the error's text says why."""


class JwtTokens:
    """Tokens of one algorithm (`method`, a member of METHODS).

    `private` and `public` are PEM; HS* takes its secret from `private` and has no public key. With
    only a public key, tokens can be verified but not made. Tokens are valid for `ttl` seconds;
    `clock` gives seconds since the epoch. Raises UnusableKeyError.
    """

    def __init__(
        self,
        method: str,
        *,
        private: bytes = b"",
        public: bytes = b"",
        ttl: float,
        clock: Callable[[], float],
    ) -> None:
        self._method = method
        self._ttl = ttl
        self._clock = clock
        self._signing: Any
        self._checking: Any
        if method.startswith("HS"):
            self._signing = self._checking = self.key = _secret(private)
        else:
            self._signing, self._checking = _pair(method, private, public)
            self.key = self._checking.public_bytes(
                serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
            )
        self.setting = f"jwt,sign-method={method},ttl={ttl:g}s"
        self._cluster = ""
        self._verified: dict[str, tuple[Identity, float]] = {}

    def bind(self, cluster_id: int) -> None:
        """Issue tokens for this cluster, and refuse those that name another."""
        self._cluster = f"{cluster_id:x}"
        self._verified.clear()

    def find(self, token: str, revision: int) -> Identity | None:  # noqa: ARG002
        """Return the user of the token and the auth revision at which it was made."""
        known = self._verified.get(token)
        if known is None:
            known = self._verify(token)
            if known is None:
                return None
            if len(self._verified) >= REMEMBERED:
                del self._verified[next(iter(self._verified))]
            self._verified[token] = known
        identity, expiry = known
        if expiry <= self._clock():
            self._verified.pop(token, None)
            return None
        return identity

    def _verify(self, token: str) -> tuple[Identity, float] | None:
        try:
            key = _for_pyjwt(self._checking, self._method)
            claims = jwt.decode(token, key, algorithms=[self._method], options=_OPTIONS)
        except _BAD_TOKEN as error:
            # Log only the kind of error: its message may quote the token.
            _log.warn("failed to parse a JWT token", error=type(error).__name__)
            return None
        if claims.get(_CLUSTER_CLAIM, self._cluster) != self._cluster:
            _log.warn("refused a JWT token of another cluster, or from before a restore")
            return None
        name = claims.get("username")
        revision = _revision(claims.get("revision"))
        if not isinstance(name, str) or not _is_text(name) or revision is None:
            _log.warn("failed to obtain user claims from jwt token")
            return None
        return Identity(name, revision), float(claims.get("exp", inf))

    def awaits(self, token: str) -> int:  # noqa: ARG002
        """Return 0: a token is valid as soon as it is made."""
        return 0

    def assign(self, user: str, prefix: str, index: int) -> str:  # noqa: ARG002
        """Do nothing: tokens are not stored."""
        return ""

    def issue(self, user: str, revision: int) -> str:
        """Make a token; raises RpcError if there is no key to sign with."""
        if self._signing is None:
            raise RpcError(*VERIFY_ONLY)
        expiry = int(self._clock() + self._ttl)
        claims = {
            "username": user,
            "revision": revision,
            "exp": expiry,
            _CLUSTER_CLAIM: self._cluster,
        }
        return jwt.encode(claims, _for_pyjwt(self._signing, self._method), algorithm=self._method)

    def forget_user(self, user: str) -> None:
        """Do nothing: tokens are not stored, and the new auth revision invalidates older ones."""

    def forget_all(self) -> None:
        """Do nothing: tokens are not stored."""


def _for_pyjwt(key: object, method: str) -> Any:
    """Wrap a key in PyJWT's own class, which 2.16 introduced as it deprecated raw keys.

    `Key.load` makes the checks that a raw key gets at each use, and raises the same PyJWTError.
    """
    key_class = getattr(jwt, "Key", None)
    return key_class.load(key, method) if key_class else key


def _is_text(name: str) -> bool:
    """Whether a name can be encoded in UTF-8: JSON strings may have half a surrogate pair."""
    return not any("\ud800" <= letter <= "\udfff" for letter in name)


def _revision(claim: object) -> int | None:
    """Convert a JWT claim, which JSON may give as a float, to an auth revision; None if invalid."""
    if isinstance(claim, bool) or not isinstance(claim, int | float):
        return None
    return int(claim) if 0 <= claim <= _MAX_REVISION else None


def _secret(secret: bytes) -> bytes:
    if not secret:
        raise UnusableKeyError("auth: missing key data")
    if len(secret) < HMAC_SECRET_BYTES:
        _log.warn("the secret for JWT is short", bytes=len(secret), recommended=HMAC_SECRET_BYTES)
        # The short secret was logged once above, so silence PyJWT's warning for every token.
        warnings.filterwarnings("ignore", category=InsecureKeyLengthWarning)
    return secret


def _pair(method: str, private_pem: bytes, public_pem: bytes) -> tuple[Any, Any]:
    """Load the key that signs JWTs (None without a private key) and the key that verifies them."""
    private_type, public_type = _KEY_TYPES[method[:2]]
    private: Any = None
    public: Any = None
    try:
        if private_pem:
            private = serialization.load_pem_private_key(as_utf8(private_pem), None)
        if public_pem:
            public = _load_public(as_utf8(public_pem))
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise UnusableKeyError(f"auth: unusable key for {method}: {error}") from None
    if private is None and public is None:
        raise UnusableKeyError("auth: missing key data")
    for key, kind in ((private, private_type), (public, public_type)):
        if key is not None and not isinstance(key, kind):
            raise UnusableKeyError(f"auth: the key cannot be used with {method}")
    if private is None:
        return None, public
    if public is not None and public != private.public_key():
        raise UnusableKeyError("auth: public and private keys don't match")
    return private, private.public_key()


def _load_public(pem: bytes) -> Any:
    """Load a public key from PEM, bare or in a certificate: etcd's Go library accepts both."""
    if b"BEGIN CERTIFICATE" in pem:
        # Import x509 only here, because few public keys come in a certificate.
        from cryptography import x509  # noqa: PLC0415

        return x509.load_pem_x509_certificate(pem).public_key()
    return serialization.load_pem_public_key(pem)
