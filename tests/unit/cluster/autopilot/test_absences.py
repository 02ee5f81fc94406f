"""What proves that a cluster has kept acknowledging writes without a member."""

from pykvd.cluster.autopilot.absences import Absences

LAPSE = 7.0


def noted(seconds, absent=(3,), writes=10, absences=None):
    """The member has known a leader at each of these seconds."""
    absences = absences or Absences(LAPSE)
    for now in seconds:
        absences.note(now, absent, writes)
    return absences


def test_a_write_after_eight_seconds_without_a_member_is_proof_also_much_later():
    absences = noted(range(9))
    assert absences.served_without(8.1, 11) == (3,)
    assert noted(range(9, 1000), writes=11, absences=absences).served_without(1000, 11) == (3,)


def test_a_leader_without_writes_is_no_proof():
    assert noted(range(100)).served_without(100, 10) == ()


def test_writes_in_the_first_seconds_of_an_absence_are_no_proof():
    absences = noted(range(8))
    assert absences.served_without(7.5, 99) == ()
    assert noted(range(8, 100), writes=99, absences=absences).served_without(100, 99) == ()


def test_the_proof_outlasts_an_election():
    absences = noted([9], writes=11, absences=noted(range(9)))
    assert absences.served_without(9 + LAPSE, 11) == (3,)
    assert noted([9 + LAPSE], writes=11, absences=absences).served_without(17, 11) == (3,)


def test_writes_just_after_a_short_freeze_are_no_proof_though_the_member_was_absent_before():
    absences = noted(range(20))
    assert absences.served_without(23, 11) == ()
    assert noted(range(23, 28), writes=12, absences=absences).served_without(28, 13) == ()


def test_the_proof_lapses_in_a_freeze_and_must_be_earned_again():
    absences = noted([9], writes=11, absences=noted(range(9)))
    assert absences.served_without(57, 11) == ()
    assert noted(range(57, 65), writes=12, absences=absences).served_without(65, 13) == ()
    assert noted([65], writes=13, absences=absences).served_without(65, 14) == (3,)


def test_the_proof_ends_when_the_member_returns_and_says_nothing_of_another_member():
    absences = noted([9], absent=(2, 3), absences=noted(range(9)))
    assert absences.served_without(9, 11) == (3,)
    noted([10], absent=(), absences=absences)
    assert noted([11], absences=absences).served_without(11, 11) == ()
