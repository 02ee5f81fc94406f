"""A restore that the folder has as unfinished, while the hosts have gone on."""

import json
import os
import time

import pytest

from pykvctl.errors import CommandError
from pykvctl.provisioning import restoring
from tests.unit.pykvctl.provisioning.model import Killed, Model
from tests.unit.pykvctl.provisioning.operator import (
    abort,
    almost_restore,
    assert_as_before,
    restore_latest,
)

pytestmark = pytest.mark.slow


def refuse(_: str) -> None:
    raise CommandError("declined")


def interrupt(model: Model, step: str, command=restore_latest) -> None:
    def kill():
        model.meanwhile.clear()
        raise Killed

    model.meanwhile[step] = kill
    with pytest.raises(Killed):
        command(model)
    model.steps = []


def use(model: Model, names: str = "abc", service: str = "running") -> None:
    """These hosts become the cluster, and take a write."""
    model.voters, model.steps = set(names), []
    model.revision += 1
    for name in names:
        model.hosts[name].service, model.hosts[name].data = service, "live"


def data(model: Model) -> set[str]:
    return {host.data for host in model.hosts.values()}


def assert_untouched(model: Model) -> None:
    assert not any(map(model.did, ("stop", "set_aside", "bring_back", "restart")))


@pytest.fixture
def wait_a_day(monkeypatch):
    now = time.time
    return lambda: monkeypatch.setattr(time, "time", lambda: now() + 86400)


@pytest.mark.parametrize("service", ["running", "dead"])
def test_resuming_an_interrupted_restore_fails_if_clients_have_since_written_to_the_cluster(
    three, service
):
    almost_restore(three, "latest")
    use(three, service=service)
    with pytest.raises(CommandError, match="nothing was restored"):
        restore_latest(three)
    assert_untouched(three)
    restore_latest(three)
    assert "live" not in data(three)


def test_resuming_a_restore_on_a_started_but_unchanged_cluster_succeeds_without_changes(three):
    almost_restore(three, "latest")
    three.hosts["c"].service, three.steps = "running", []
    restore_latest(three, refuse)
    assert_untouched(three)


@pytest.mark.parametrize("of_0_10_0", [False, True])
@pytest.mark.parametrize("is_late", [False, True])
def test_finishing_an_interrupted_restore_keeps_client_writes_made_before_all_hosts_joined(
    three, wait_a_day, is_late, of_0_10_0
):
    almost_restore(three, "latest")
    use(three, "ab")
    three.meanwhile["restart"] = lambda: three.voters.add("c")
    if of_0_10_0:
        file = three.folder.restoring
        file.write_text(json.dumps(json.loads(file.read_text())[:3]))
    if is_late:
        wait_a_day()
        with pytest.raises(CommandError, match=r"nothing was restored.*hosts apply"):
            restore_latest(three)
        three.apply()
    else:
        restore_latest(three, refuse)
    assert (data(three), three.folder.restoring.exists()) == ({"live"}, False)


@pytest.mark.parametrize("step", ["set_aside", "restart"])
def test_a_changed_snapshot_file_with_the_same_name_starts_a_new_restore(three, home, step):
    def from_file(model, confirm=str):
        restoring.restore(model.rollout(), restoring.Backup("file", str(file), []), confirm)

    (file := home / "backup.db").write_text("monday")
    interrupt(three, step, from_file)
    file.write_text("friday")
    os.utime(file, (0, 0))
    asked = []
    from_file(three, asked.append)
    assert (len(asked), three.did("prepare_snapshot")) == (1, "a")


@pytest.mark.parametrize("answers", [True, False])
@pytest.mark.parametrize("step", ["stop", "set_aside"])
def test_resuming_a_restore_asks_before_stopping_members_that_run_again(three, step, answers):
    interrupt(three, step)
    use(three)
    for host in three.hosts.values():
        host.running_with["HANG"] = not answers  # as behind a firewall
    for _ in range(2):
        with pytest.raises(CommandError, match="declined"):
            restore_latest(three, refuse)
    assert_untouched(three)
    restore_latest(three, three.said.append)
    assert ("7 keys" if answers else "runs on a, b, c") in "".join(three.said)
    assert "live" not in data(three)
    assert not three.hosts["a"].prepared


def test_resuming_a_restore_with_stopped_members_needs_no_second_confirmation(three):
    interrupt(three, "set_aside")
    restore_latest(three, refuse)
    assert "old" not in data(three)


def test_resuming_a_restore_a_day_later_needs_confirmation_again(three, wait_a_day):
    interrupt(three, "set_aside")
    wait_a_day()
    with pytest.raises(CommandError, match="declined"):
        restore_latest(three, refuse)
    almost_restore(three, "latest")
    abort(three)
    assert_as_before(three)


def test_a_new_restore_succeeds_after_the_first_host_of_an_old_unfinished_restore_is_lost(
    three, wait_a_day
):
    almost_restore(three, "latest")
    use(three)
    three.lose("a")
    wait_a_day()
    restore_latest(three)
    assert three.hosts["b"].data == three.hosts["c"].data != "live"


@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize("step", ["set_aside", "restart"])
def test_aborting_a_restore_brings_back_data_written_since_an_earlier_interrupted_restore(
    three, wait_a_day, step, is_down
):
    interrupt(three, step)
    use(three, service="dead" if is_down else "running")
    if is_down:
        wait_a_day()
    almost_restore(three)
    abort(three)
    assert data(three) == {"live"}


def test_a_host_that_missed_a_restore_and_still_serves_is_not_stopped_without_confirmation(three):
    three.lose("c")
    interrupt(three, "restart")
    three.voters.remove("c")
    three.hosts["c"].is_reachable, three.hosts["c"].service = True, "running"
    with pytest.raises(CommandError, match="declined"):
        restore_latest(three, refuse)
    assert_untouched(three)

    three.hosts["c"].is_reachable = False
    restore_latest(three)
    three.hosts["c"].is_reachable, three.steps = True, []
    with pytest.raises(CommandError, match="c has missed a restore, and serves"):
        three.apply()
    assert_untouched(three)


def test_resuming_an_interrupted_restore_abort_asks_before_stopping_running_members(three):
    almost_restore(three)
    interrupt(three, "bring_back", abort)
    use(three)
    with pytest.raises(CommandError, match="--abort"):
        three.apply()
    with pytest.raises(CommandError, match="declined"):
        restoring.abort(three.rollout(), refuse)
    assert_untouched(three)
    abort(three)
    assert_as_before(three)
