"""When `follow` runs its command."""

from math import inf

from pykvctl.tasks.settling import Settling


def test_the_first_run_and_each_later_one_wait_for_quiet():
    settling = Settling(2, now=100)
    assert settling.due == 102
    settling.changed(101)
    assert settling.due == 103
    settling.begin()
    assert settling.due == inf
    settling.changed(500)
    assert settling.due == 502


def test_changes_that_never_stop_delay_a_run_by_ten_times_the_quiet_time():
    settling = Settling(2, now=0)
    for now in range(25):
        settling.changed(now)
    assert settling.due == 20


def test_the_pause_after_failures_doubles_up_to_a_minute_and_a_success_resets_it():
    settling = Settling(1, now=0)

    def fail():
        settling.begin()
        return settling.failed(1000)

    assert [fail() for _ in range(8)] == [1, 2, 4, 8, 16, 32, 60, 60]
    assert settling.due == 1060
    settling.succeeded()
    assert fail() == 1


def test_a_change_during_or_after_a_failed_run_replaces_the_pause():
    settling = Settling(0.25, now=0)
    settling.begin()
    settling.changed(5)
    assert settling.failed(6) == 0
    settling.begin()
    assert settling.failed(7) == 2
    settling.changed(7.5)
    assert settling.due == 7.75
