"""Whom a daemon admits, and when it ends."""

from hypothesis import given
from hypothesis import strategies as st

from pykvd.daemon.protocol import LINGER_S, Hello
from pykvd.daemon.users import Users
from tests.harness.models import model_settings

SETTINGS = {"discovery_password": "secret"}
HELLOS = st.builds(
    Hello,
    st.sampled_from(["application", "tool", "observer"]),
    st.sampled_from(["1.2.0", "1.2.1", "1.3.0"]),
    st.sampled_from([None, SETTINGS, {}, {"discovery_password": "other secret"}]),
)


@model_settings(max_examples=1000)
@given(st.lists(HELLOS | st.integers(0, 3) | st.sampled_from([1.0, 2.0]), min_size=5))
def test_it_serves_all_that_fit_and_ends_only_without_users(steps):
    """A step is an arrival, the departure of the nth user, or seconds that pass."""
    users, present, now, used = Users("1.2.0", SETTINGS, 0), [], 0, 0
    ending = awaited = False
    for caller, step in enumerate(steps):
        if isinstance(step, float):
            now += step
        elif isinstance(step, int):
            users.leave(present.pop(step % len(present)) if present else -1, now)
        else:
            refusal = users.arrive(caller, step)
            release = step.release if step.role == "application" else "1.2.0"
            fits = step.settings in (None, SETTINGS) and release != "1.3.0"
            assert bool(refusal) == (bool(present) and not fits and step.role != "observer")
            assert "secret" not in refusal
            if step.role == "observer":
                awaited = True
            elif fits and not ending and (present or release == "1.2.0"):
                present.append(caller)
            elif not present:
                ending = True
        users.tick(now)
        used = now if present else used
        ending |= not present and (awaited or now - used >= LINGER_S)
        assert (users.admitted, users.ending) == (set(present), ending)
