"""Which endpoint is next."""

from hypothesis import given
from hypothesis import strategies as st

from pykvd.client.core.pool import REST_MAX, REST_MIN, Pool


def test_endpoints_are_picked_round_robin() -> None:
    pool = Pool("abc")
    assert [pool.pick(0.0) for _ in range(6)] == list("abcabc")


def test_a_sticky_pool_switches_only_when_its_endpoint_fails() -> None:
    pool = Pool("abc", stays=True)
    assert [pool.pick(0.0), pool.pick(0.0)] == ["a", "a"]
    pool.failed("a", 0.0)
    assert [pool.pick(0.0), pool.pick(99.0)] == ["b", "b"]


def test_a_failed_endpoint_backs_off_longer_after_each_failure() -> None:
    pool = Pool("ab")
    pool.failed("a", 0.0)
    assert {pool.pick(REST_MIN * 0.9) for _ in range(4)} == {"b"}
    assert {pool.pick(REST_MIN * 1.1) for _ in range(4)} == {"a", "b"}
    pool.failed("a", 1.0)
    assert {pool.pick(1.0 + REST_MIN * 1.1) for _ in range(4)} == {"b"}


def test_a_response_ends_an_endpoints_backoff() -> None:
    pool = Pool("ab")
    pool.failed("a", 0.0)
    pool.responded("a")
    assert {pool.pick(0.0) for _ in range(4)} == {"a", "b"}


def test_with_all_endpoints_in_backoff_the_endpoint_whose_backoff_ends_first_is_picked() -> None:
    pool = Pool("ab")
    pool.failed("a", 0.0)
    pool.failed("b", 1.0)
    assert pool.pick(1.0) == "a" or pool.pick(1.0) == "a"
    pool.failed("a", 1.0)
    assert pool.pick(1.0) == "b"


def test_replacing_the_endpoints_keeps_their_backoff() -> None:
    pool = Pool("ab")
    pool.failed("a", 0.0)
    pool.replace(["a", "c"])
    assert {pool.pick(0.0) for _ in range(4)} == {"c"}
    pool.replace([])
    assert pool.endpoints == ["a", "c"]


@given(
    st.lists(st.tuples(st.sampled_from("abc"), st.sampled_from(["fail", "answer", "pick"]))),
    st.lists(st.floats(0, 10), min_size=1),
)
def test_an_endpoint_is_always_picked_and_no_backoff_lasts_for_ever(
    steps: list[tuple[str, str]], times: list[float]
) -> None:
    pool = Pool("abc")
    now = 0.0
    for index, (endpoint, what) in enumerate(steps):
        now += times[index % len(times)]
        if what == "fail":
            pool.failed(endpoint, now)
        elif what == "answer":
            pool.responded(endpoint)
        else:
            assert pool.pick(now) in "abc"
    later = now + REST_MAX
    assert {pool.pick(later) for _ in range(3)} == set("abc")
