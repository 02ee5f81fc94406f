"""Advice of rescue commands for which the drill has no aim to check."""

import tracemalloc
import warnings

import pytest

import pykvd
from pykvd.backup import Target, restore_snapshot
from pykvd.client import errors
from tests.harness import ETCD, PYKVD, free_port, running
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.terminals import on_pty


@pytest.fixture
def server():
    with running(PYKVD, ["--auto-disarm=false"]) as started:
        yield started


@pytest.fixture
def client(server):
    with pykvd.Client(server.endpoint) as connected:
        yield connected


def ctl(server, line):
    """The status, and the last line of standard error."""
    _, said, status = run_cli(line.split(), environment(server))
    return status, said.decode().rstrip("\n").rpartition("\n")[2]


def unused_url():
    return f"http://127.0.0.1:{free_port()}"


def test_removing_the_only_member_is_refused_with_a_hint_to_stop_it_instead(server, client):
    [only] = client.cluster.members()
    hint = "hint: this is the only voting member of its cluster: stop it instead"
    assert ctl(server, f"member remove {only.id:x}") == (1, hint)
    with pytest.raises(errors.NotEnoughStartedMembers) as refusal:
        client.cluster.remove(only.id)
    assert (str(refusal.value), refusal.value.__notes__) == (refusal.type.text, [hint])


def test_a_refused_member_add_names_the_conflicting_member_in_its_hint(server, client):
    [only] = client.cluster.members()
    _, hint = ctl(server, f"member add n2 --peer-urls {only.peer_urls[0]}")
    assert hint.startswith(f"hint: default ({only.id:x}) has this URL and runs")
    learner = client.cluster.add([unused_url()], learner=True)
    _, hint = ctl(server, f"member add n3 --learner --peer-urls {unused_url()}")
    assert hint.startswith(f"hint: first promote or remove {learner.id:x} (http")


def test_a_member_change_whose_output_fails_says_that_it_was_applied(server, client):
    status, hint = ctl(server, f"member add n2 --learner --peer-urls {unused_url()} -w fields")
    assert (status, len(client.cluster.members())) == (4, 2)
    assert hint.startswith("hint: the change was applied anyway")


def test_the_client_warns_when_adding_a_member_blocks_writes_until_it_starts(client):
    with pytest.warns(RuntimeWarning, match="no writes until the new member runs") as caught:
        client.cluster.add([unused_url()])
    assert caught[0].filename == __file__


def test_alarm_disarm_clears_a_corrupt_alarm_but_warns_that_the_member_was_found_corrupt(
    server, client
):
    [only] = client.cluster.members()
    client.maintenance.arm(only.id, "CORRUPT")
    status, warning = ctl(server, "alarm disarm")
    assert (status, client.maintenance.alarms()) == (0, [])
    assert warning.startswith(f"Warning: default ({only.id:x}) was found corrupt")
    client.maintenance.arm(only.id, "CORRUPT")
    with warnings.catch_warnings(action="error"):  # the call has had its effect, so it returns
        assert len(client.maintenance.disarm(only.id, "CORRUPT")) == 1


def test_defrag_on_a_terminal_hints_when_it_freed_little_or_an_alarm_remains(server, client):
    client.put_many({f"k{number}": "x" * 100_000 for number in range(20)})
    revision = client.delete("k", prefix=True).revision
    assert ctl(server, "defrag") == (0, "")
    assert b"hint: that freed little" in on_pty(["defrag"], environment(server))
    client.compact(revision, physical=True)
    client.maintenance.arm(client.maintenance.status().member_id)
    shown = on_pty(["defrag", "/var/lib/pykvd"], environment(server))
    assert b"freed little" not in shown
    assert b"Warning: defrag ignores arguments" in shown
    assert b"`pykvctl alarm disarm`" in shown


@pytest.mark.etcd
@pytest.mark.skipif(not ETCD.installed(), reason="etcd is not installed")
def test_member_remove_defrag_and_disarm_against_etcd_print_no_extra_hints():
    with running(ETCD) as etcd:
        assert ctl(etcd, "member remove 1234") == (1, "Error: etcdserver: member not found")
        assert ctl(etcd, "defrag") == ctl(etcd, "alarm disarm") == (0, "")


@pytest.mark.etcd
@pytest.mark.skipif(not ETCD.installed(), reason="etcd is not installed")
def test_reads_by_time_on_a_store_restored_from_an_etcd_snapshot_fail_and_suggest_a_revision(
    tmp_path,
):
    with running(ETCD) as etcd, pykvd.Client(etcd.endpoint) as client:
        client.put("k", "v")
        client.maintenance.save_snapshot(tmp_path / "s.db")
    restore_snapshot(tmp_path / "s.db", Target(data_dir=tmp_path / "new"))
    with pykvd.serve(data_dir=tmp_path / "new", port=0) as restored:
        environ = {"ETCDCTL_ENDPOINTS": restored.endpoint}
        for line in ("export k --at 1m", "diff 1m 0", "get k --at 1m"):
            _, said, status = run_cli(line.split(), environ)
            assert (status, b"compacted" in said) == (1, False), said
            assert b"name a revision" in said
        assert run_cli(["get", "k", "--rev=2"], environ)[0] == b"k\nv\n"


def test_history_with_keys_only_does_not_keep_the_values_in_memory(server, client):
    count, size = 200, 200_000
    for number in range(count):
        client.put("k", bytes([number // 2]) * size)
    tracemalloc.start()
    try:
        shown, _, _ = run_cli(["history", "k", "--keys-only"], environment(server))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    changed = [line.split()[-1] for line in shown.decode().splitlines()]
    assert changed == ["created", "nothing", *["value", "nothing"] * (count // 2 - 1)]
    assert peak < count * size / 2
