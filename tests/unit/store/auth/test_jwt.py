"""JSON web tokens: every algorithm, every way to be wrong."""

import base64
import hmac
import json
import time
from typing import Any

import jwt
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from pykvd.common.etcd.errors import RpcError
from pykvd.store.auth.identity import Identity
from pykvd.store.auth.jwt import METHODS, REMEMBERED, JwtTokens, UnusableKeyError
from tests.harness.models import model_settings
from tests.unit.store.auth.keys import HMAC_SECRET, pair, sign

#: Also when the tests run hours after they were collected.
FUTURE = time.time() + 365 * 86400


def make(method: str = "HS256", **fields: Any) -> JwtTokens:
    private, public = pair(method)
    settings: dict[str, Any] = {"private": private, "public": public, "ttl": 60.0}
    return JwtTokens(method, **{**settings, "clock": time.time, **fields})


@pytest.mark.parametrize("method", sorted(METHODS))
def test_tokens_are_issued_and_verified_with_every_supported_algorithm(method: str) -> None:
    tokens = make(method)
    tokens.bind(0xC1)
    token = tokens.issue("u", 7)
    assert tokens.find(token, 99) == Identity("u", 7)
    claims = jwt.decode(token, options={"verify_signature": False})
    assert claims == {"username": "u", "revision": 7, "exp": claims["exp"], "pykvd_cluster": "c1"}
    assert 50 < claims["exp"] - time.time() <= 60
    assert jwt.get_unverified_header(token)["alg"] == method


@pytest.mark.parametrize("method", ["RS256", "PS384", "ES512", "EdDSA"])
def test_a_public_key_alone_verifies_tokens_but_cannot_sign(method: str) -> None:
    token = make(method).issue("u", 7)
    verifier = make(method, private=b"")
    assert verifier.find(token, 1) == Identity("u", 7)
    with pytest.raises(RpcError) as refused:
        verifier.issue("u", 7)
    assert refused.value.message == "auth: token signing attempted with verify-only key"


def test_a_private_key_alone_can_both_sign_and_verify_tokens() -> None:
    tokens = make("EdDSA", public=b"")
    assert tokens.find(tokens.issue("u", 7), 1) == Identity("u", 7)


def test_a_token_of_another_cluster_is_rejected_and_one_without_a_cluster_is_accepted() -> None:
    tokens = make()
    tokens.bind(1)
    own, of_another_issuer = tokens.issue("u", 7), sign(GOOD)
    assert tokens.find(own, 1)
    tokens.bind(2)
    assert tokens.find(own, 1) is None
    assert tokens.find(of_another_issuer, 1)


def test_an_expired_token_is_rejected() -> None:
    now = [int(time.time())]
    tokens = make(clock=lambda: now[0])
    token = tokens.issue("u", 1)
    assert tokens.find(token, 1)
    now[0] += 60  # `exp` itself is too late (RFC 7519, 4.1.4)
    assert tokens.find(token, 1) is None
    assert make().find(sign({"username": "u", "revision": 1, "exp": 1}), 1) is None


GOOD = {"username": "u", "revision": 3, "exp": FUTURE}


@pytest.mark.parametrize(
    "claims",
    [
        {},
        {"username": "u"},
        {"revision": 3},
        {**GOOD, "username": 5},
        {**GOOD, "username": None},
        {**GOOD, "username": "\ud800"},
        {**GOOD, "username": "u\udfff"},
        {**GOOD, "revision": "3"},
        {**GOOD, "revision": True},
        {**GOOD, "revision": -1},
        {**GOOD, "revision": 1e300},
        {**GOOD, "revision": None},
        {**GOOD, "exp": "tomorrow"},
    ],
)
def test_a_token_with_missing_or_malformed_claims_is_rejected(claims: dict[str, Any]) -> None:
    assert make().find(sign(claims), 1) is None


def test_a_token_that_is_not_valid_yet_is_rejected():
    assert make().find(sign({**GOOD, "nbf": int(time.time()) + 3600}), 1) is None


@pytest.mark.parametrize(
    "more",
    [{"aud": "other"}, {"iss": "other"}, {"iat": FUTURE}, {"sub": 5}, {"jti": 5}],
)
def test_claims_that_etcd_ignores_do_not_invalidate_a_token(more: dict[str, Any]) -> None:
    assert make().find(sign({**GOOD, "revision": 3.0, **more}), 1) == Identity("u", 3)


def test_a_token_cannot_choose_its_algorithm() -> None:
    """The public key must never serve as a secret, nor may the signature be left out."""
    _, public = pair("RS256")
    tokens = make("RS256")
    signed = ".".join(_part(json.dumps(each)) for each in ({"alg": "HS256", "typ": "JWT"}, GOOD))
    signature = hmac.digest(public, signed.encode(), "sha256")
    assert tokens.find(f"{signed}.{_part(signature)}", 1) is None
    assert tokens.find(sign(GOOD, "none"), 1) is None
    assert make("HS256").find(sign(GOOD, "HS512"), 1) is None


def _part(content: str | bytes) -> str:
    raw = content.encode() if isinstance(content, str) else content
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode()


def test_a_token_is_the_same_whatever_the_version_of_pyjwt() -> None:
    header = {"alg": "HS256", "typ": "JWT"}
    claims = {"username": "u", "revision": 7, "exp": 160, "pykvd_cluster": "1"}
    signed = ".".join(_part(json.dumps(each, separators=(",", ":"))) for each in (header, claims))
    signature = hmac.digest(HMAC_SECRET, signed.encode(), "sha256")
    tokens = make(clock=lambda: 100)
    tokens.bind(1)
    assert tokens.issue("u", 7) == f"{signed}.{_part(signature)}"


def test_a_token_signed_with_another_key_is_rejected() -> None:
    assert make().find(sign(GOOD, key=b"x" * 64), 1) is None


@pytest.mark.parametrize("most", [20, pytest.param(REMEMBERED, marks=pytest.mark.slow)])
def test_the_cache_of_verified_tokens_is_bounded(
    monkeypatch: pytest.MonkeyPatch, most: int
) -> None:
    monkeypatch.setattr("pykvd.store.auth.jwt.REMEMBERED", most)
    tokens = make()
    for number in range(most + 10):
        assert tokens.find(sign({**GOOD, "revision": number}), 1)
    assert len(tokens._verified) == most


@pytest.mark.parametrize(
    ("method", "fields"),
    [
        ("HS256", {"private": b""}),
        ("RS256", {"private": b"", "public": b""}),
        ("RS256", {"private": b"junk"}),
        ("RS256", {"public": b"junk"}),
        ("RS256", {"private": pair("ES256")[0], "public": b""}),
        ("ES256", {"public": pair("EdDSA")[1], "private": b""}),
        ("ES256", {"public": pair("ES384")[1]}),
    ],
)
def test_unusable_signing_keys_raise_an_error(method: str, fields: dict[str, bytes]) -> None:
    with pytest.raises(UnusableKeyError):
        make(method, **fields)


@model_settings(max_examples=300)
@given(st.one_of(st.text(), st.from_regex(r"[A-Za-z0-9_-]*(\.[A-Za-z0-9_-]*){0,4}")))
@example(base64.urlsafe_b64encode(b"[" * 6000).decode() + ".e30.c2ln")
@example("eyJhbGciOiJIUzI1NiJ9.e30.")
def test_arbitrary_text_is_rejected_as_a_token_without_raising(text: str) -> None:
    assert make().find(text, 1) is None


@model_settings(max_examples=200)
@given(position=st.integers(0, 400), character=st.sampled_from("Aa0_-.=~\xff"))
def test_a_token_with_a_changed_character_is_rejected(position: int, character: str) -> None:
    token = sign({**GOOD, "pad": "x" * 40})
    position %= len(token)
    changed = token[:position] + character + token[position + 1 :]
    found = make().find(changed, 1)
    # The last letter of a base64 part has bits that carry nothing.
    assert found is None or _same(changed, token)


def _same(one: str, other: str) -> bool:
    def parts(token: str) -> list[bytes]:
        return [base64.urlsafe_b64decode(part + "==") for part in token.split(".")]

    return parts(one) == parts(other)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_pem_keys_are_text_but_a_secret_is_all_its_bytes(encoding: str) -> None:
    private, public = (each.decode().encode(encoding) for each in pair("EdDSA"))
    token = make("EdDSA", private=private, public=public).issue("u", 7)
    assert make("EdDSA").find(token, 1) == Identity("u", 7)
    secret = ("x" * 64).encode(encoding)
    assert make(private=secret).find(sign(GOOD, key=secret), 1)
