"""Every text of the API has a class of its own."""

from unittest.mock import Mock

import pytest

from pykvd.client import Client, errors
from pykvd.client.core.retry import translate
from pykvd.client.errors import BY_TEXT, EtcdError, from_status
from pykvd.client.transport import CallError
from pykvd.common.etcd.errors import Failure
from pykvd.common.status import Code

#: What our server words for itself, and no client has to tell apart.
_GENERIC = {Failure.UNKNOWN_METHOD, Failure.OUT_OF_MEMORY}


@pytest.mark.parametrize("failure", [one for one in Failure if one not in _GENERIC])
def test_every_server_error_text_maps_to_its_own_exception_class(failure: Failure) -> None:
    error = from_status(failure.code, failure.text)
    assert type(error).text == failure.text
    assert (error.code, error.message, str(error)) == (failure.code, failure.text, failure.text)


def test_no_two_error_classes_share_a_text() -> None:
    kinds = [kind for kind in vars(errors).values() if isinstance(kind, type)]
    texts = [kind.text for kind in kinds if issubclass(kind, EtcdError) and kind.text]
    assert len(texts) == len(set(texts)) > 60


@pytest.mark.parametrize("text", sorted(BY_TEXT))
def test_the_error_class_is_chosen_by_text_whatever_the_status_code(text: str) -> None:
    """Errors inside of the lock service, and some others, arrive as Unknown."""
    assert type(from_status(Code.UNKNOWN, text)) is BY_TEXT[text]


@pytest.mark.parametrize(
    ("code", "kind"),
    [
        (Code.UNAVAILABLE, errors.Unavailable),
        (Code.DEADLINE_EXCEEDED, errors.DeadlineExceeded),
        (Code.RESOURCE_EXHAUSTED, errors.ResourceExhausted),
        (Code.UNKNOWN, EtcdError),
        (99, EtcdError),
    ],
)
def test_an_unknown_error_text_is_classified_by_its_status_code(
    code: int, kind: type[EtcdError]
) -> None:
    error = from_status(code, "anything")
    assert type(error) is kind
    assert error.code == code


def test_deadline_exceeded_is_both_a_timeout_error_and_unavailable() -> None:
    error = from_status(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
    assert isinstance(error, TimeoutError)
    assert isinstance(error, errors.Unavailable)


@pytest.mark.parametrize(
    ("failure", "repeatable", "uncertain"),
    [
        (CallError(Code.UNAVAILABLE, "lost"), False, True),
        (CallError(Code.UNAVAILABLE, "lost"), True, False),
        (CallError(Code.UNAVAILABLE, "lost", sent=False), False, False),
        (CallError(Code.DEADLINE_EXCEEDED, "late"), False, True),
        (CallError(Code.UNAVAILABLE, errors.RequestTimedOut.text), False, True),
        (CallError(Code.UNKNOWN, errors.TooManyRequests.text), False, False),
        (CallError(Code.INVALID_ARGUMENT, errors.DuplicateKey.text), False, False),
    ],
)
def test_client_errors_set_maybe_applied_only_if_a_write_may_have_taken_effect(
    failure: CallError, repeatable: bool, uncertain: bool
) -> None:
    assert translate(failure, repeatable=repeatable).maybe_applied is uncertain


def test_an_unretryable_error_is_maybe_applied_if_an_earlier_attempt_lost_its_response() -> None:
    gone = CallError(Code.UNAVAILABLE, "gone", sent=False, permanent=True)
    transport = Mock(spec=["unary", "close"])
    transport.unary.side_effect = [CallError(Code.UNAVAILABLE, "lost"), gone]
    with (
        Client(transport=lambda *_: transport) as client,
        pytest.raises(errors.PermanentlyUnavailable) as caught,
    ):
        client.maintenance.arm(1, "NOSPACE")
    assert caught.value.maybe_applied
