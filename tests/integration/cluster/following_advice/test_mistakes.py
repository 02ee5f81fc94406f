"""The table of usual mistakes. Each row makes one, reads the message, and does what it says.

A row is a function. It gets the `site`, and `hear`, which waits until a host logs the row's message
and checks the cause that it names. Afterwards the cluster must work, with all acknowledged writes.
"""

import re
import shutil
from pathlib import Path
from typing import NamedTuple

import pytest

import pykvd
from pykvd.client import EtcdError
from tests.harness import free_port, wait_until
from tests.harness.certificates import CertificateAuthority
from tests.harness.server import memory_directory
from tests.integration.cluster.cluster import ending
from tests.integration.cluster.following_advice.site import (
    JOIN,
    STATE,
    STATIC,
    Host,
    Site,
    certificate,
)
from tests.integration.pykvctl.runner import run_cli

TASKS = ("founding", "adding", "removing", "replacing", "restoring")
BOTH = (STATIC, JOIN)
TOKEN, LISTEN = "--initial-cluster-token", "--listen-peer-urls"
ADVERTISE = "--initial-advertise-peer-urls"
ANOTHER = "the other members belong to another cluster"
MISMATCH = "error validating peerURLs"
EMPTY = "has already been bootstrapped"
REFUSED = "the other end refuses our certificate"
OTHER_DATA = "the initial members began with different data"
TWIN = "already runs at another address"
REMOVED = "the data-dir used by this member must be removed"


class Row(NamedTuple):
    task: str
    way: str
    message: str
    cause: str
    play: object


ROWS = []


def mistake(task, ways, message, cause="", *, in_ci=False):
    """An empty `message` says that the mistake does no harm, and so gets none."""

    def add(play):
        for way in (ways,) if isinstance(ways, str) else ways:
            row, name = Row(task, way, message, cause, play), f"{task}{way}-{play.__name__}"
            ROWS.append(pytest.param(row, id=name, marks=() if in_ci else pytest.mark.long))
        return play

    return add


def nowhere():
    return f"http://127.0.0.1:{free_port()}"


def start_with(host, flags):
    host.typed |= flags
    host.spawn()
    return host


# Founding


@mistake(
    "founding", STATIC, "waiting for other members before voting", "connection refused", in_ci=True
)
@mistake("founding", JOIN, "waiting for a cluster to join", "1 of 3 members are here")
def the_others_are_not_started(site, hear):
    hear(start_with(site["n1"], {}))
    if site.way == STATIC:  # only then is the port open
        wait_until(lambda: "is starting" in refusal(site["n1"]), "clients to be told", pause=0.2)
        errors = run_cli(["--endpoints", site["n1"].endpoint, "get", "k"], {})[1].decode()
        assert "no leader: 1 of 3 members answers" in errors
        assert "TLS" not in errors + refusal(site["n1"])


def refusal(host):
    with pykvd.Client(host.endpoint, timeout=0.5) as client, pytest.raises(EtcdError) as error:
        client.get("k")
    return str(error.value)


@mistake("founding", STATIC, "couldn't find local name", "correct --name")
def a_wrong_name(site, hear):
    host = start_with(site["n1"], {"--name": "m1"})
    site.correct(host, hear(host), "--name")


@mistake("founding", JOIN, "several members without data have the same --name")
def one_name_twice(site, hear):
    site["n1"].spawn()
    site["n2"].spawn()
    host = start_with(site["n3"], {"--name": "n1"})
    site.correct(host, hear(host), "--name")


@mistake("founding", STATIC, "but missing from", ADVERTISE)
def a_wrong_url(site, hear):
    host = start_with(site["n1"], {ADVERTISE: nowhere()})
    site.correct(host, hear(host), ADVERTISE)


@mistake("founding", STATIC, "failed to publish local member", "reach this one")
def a_wrong_port_to_listen_on(site, hear):
    site.run(site["n1"], site["n2"])
    host = start_with(site["n3"], {LISTEN: nowhere()})
    site.correct(host, hear(host), LISTEN)


@mistake("founding", STATIC, "no peer has answered with the members", "no cluster yet")
def the_state_existing(site, hear):
    host = start_with(site["n1"], {STATE: "existing"})
    site.correct(host, hear(host), STATE)


@mistake("founding", STATIC, ANOTHER, f"has yet to join it.*{TOKEN}")
def another_token(site, hear):
    site.run(site["n1"], site["n2"])
    site.write(site["n1"])
    host = start_with(site["n3"], {TOKEN: "other"})
    site.follow(host, hear(host))


@mistake("founding", JOIN, f"the {TOKEN} differs")
def another_token_with_join(site, hear):
    site["n2"].spawn()
    site["n3"].spawn()
    host = start_with(site["n1"], {TOKEN: "other"})
    site.correct(host, hear(host), TOKEN)


@mistake("founding", JOIN, "a new cluster needs --bootstrap-expect")
def no_number_of_founders(site, hear):
    for host in site:
        start_with(host, {"--bootstrap-expect": None})
    for host, said in [(host, hear(host)) for host in site]:
        site.correct(host, said, "--bootstrap-expect")


@mistake("founding", BOTH, REFUSED, "right after the TLS handshake")
def a_certificate_with_another_name(site, hear):
    refused(site, hear, site.secure().issue("stranger"), "certificate authentication failed")


@mistake("founding", BOTH, REFUSED, "remote error: tls: unknown certificate authority")
def a_certificate_of_another_ca(site, hear):
    site.secure()
    pair = CertificateAuthority(site.home, "other").issue("stranger", common_name="member")
    refused(site, hear, pair, "signed by unknown authority")


def refused(site, hear, pair, reason):
    site["n1"].spawn()
    host = start_with(site["n3"], certificate(pair))
    line = re.search('see "(.*?)"', hear(host))[1]
    rejections = (each for each in site["n1"].log() if each["msg"].startswith(line))
    assert any(reason in each["error"] for each in rejections)
    if site.way == STATIC:
        words = ["--endpoints", host.endpoint, "--command-timeout=100ms", "get", "k"]
        wait_until(lambda: re.search(b"from n1 [^;]*certificate", run_cli(words, {})[1]), "/health")
    host.stop()
    host.typed.clear()


# Adding


@mistake("adding", STATIC, ANOTHER, f"has yet to join it.*without {STATE}=existing")
def the_state_new(site, hear):
    site.found(2)
    site.add(site["n3"])
    host = start_with(site["n3"], {STATE: "new"})
    site.follow(host, hear(host))


@mistake("adding", STATIC, ANOTHER, f"has yet to join it.*without {STATE}=existing", in_ci=True)
def the_state_new_and_then_existing(site, hear):
    site.found(2)
    site.add(site["n3"])
    host = start_with(site["n3"], {STATE: "new"})
    hear(host)
    site.correct(host, STATE, STATE)
    said = hear(host)
    assert "restored" not in host.log_text()
    site.follow(host, said)


@mistake("adding", STATIC, ANOTHER, "has yet to join it")
def the_state_new_beside_a_lone_member(site, hear):
    del site.by_name["n3"]
    site.found(1)
    site.add(site["n2"])
    host = start_with(site["n2"], {STATE: "new"})
    site.follow(host, hear(host))


@mistake("adding", STATIC, ANOTHER, "has yet to join it")
def no_list_at_the_first_start(site, hear):
    site.found(2)
    site.add(site["n3"])
    host = start_with(site["n3"], {STATE: None, STATIC: None})
    assert "another --initial-cluster" in host.says("cluster ID mismatch")
    host.stop()
    host.typed.clear()
    host.spawn()
    site.follow(host, hear(host))


@mistake("adding", STATIC, MISMATCH, "has no member at")
def no_member_add(site, hear):
    site.found(2)
    host = start_with(site["n3"], {})
    site.follow(host, hear(host))


@mistake("adding", STATIC, ANOTHER, "is not in it")
def no_member_add_and_the_state_new(site, hear):
    site.found(2)
    host = start_with(site["n3"], {STATE: "new"})
    site.follow(host, hear(host))


@mistake("adding", STATIC, MISMATCH, "which has never run, is meant to be this one")
def a_wrong_url_in_member_add(site, hear):
    site.found(2)
    site.add(site["n3"], nowhere())
    host = start_with(site["n3"], {})
    site.follow(host, hear(host).partition("; otherwise")[0])


@mistake("adding", STATIC, MISMATCH, "the cluster lists this member")
def a_list_that_lacks_a_member(site, hear):
    site.found(2)
    site.add(site["n3"])
    host = start_with(site["n3"], {STATIC: site.initial_cluster().partition(",")[2]})
    site.follow(host, hear(host))


@mistake("adding", JOIN, "cannot reach the new member", f"must route to its {LISTEN}")
def a_wrong_url_with_join(site, hear):
    site.found(1)
    host = start_with(site["n2"], {ADVERTISE: nowhere()})
    site.correct(host, hear(host), ADVERTISE)


@mistake("adding", JOIN, "--join finds the cluster by itself", "leave out")
def the_state_existing_with_join(site, hear):
    site.found(2)
    host = start_with(site["n3"], {STATE: "existing"})
    site.correct(host, hear(host), STATE)


@mistake("adding", JOIN, "")
def a_needless_member_add(site, _):
    site.found(2)
    site.add(site["n3"])


@mistake("adding", JOIN, "--join finds the cluster by itself", "leave out")
def member_add_on_a_lone_server(site, hear):
    site.found(1)
    site.add(site["n2"])
    host = start_with(site["n2"], {STATE: "existing"})
    site.correct(host, hear(host), STATE)


@mistake("adding", JOIN, "until the member that was added as")
def member_add_on_a_lone_server_with_another_url(site, hear):
    site.found(1)
    site.add(site["n2"])
    host = start_with(site["n2"], {ADVERTISE: nowhere()})
    site.correct(host, hear(host), ADVERTISE)


@mistake("adding", JOIN, f"the {TOKEN} differs")
def the_token_of_another_cluster(site, hear):
    for host in site:
        host.usual[TOKEN] = "production"
    site.found(2)
    host = start_with(site["n3"], {TOKEN: "staging"})
    site.correct(host, hear(host), TOKEN)


@mistake("adding", BOTH, "this directory is a copy of its data", "according to n2 of cluster")
def a_clone_of_a_member(site, hear):
    site.found(2)
    site["n2"].stop()
    shutil.copytree(site["n2"].data, site["n3"].data)
    site["n2"].start()
    hear(host := start_with(site["n3"], {"--on-damage": "rejoin"} if site.way == JOIN else {}))
    site.follow(host, host.says("way out"))


# Removing


def remove(site, host):
    site.ctl(f"member remove {host.id:x}")
    assert host.wait_exit() == 0


@mistake("removing", STATIC, REMOVED, "move its data directory away.*`pykvctl member add`")
def a_start_with_the_old_data(site, hear):
    site.found()
    host = site["n3"]
    remove(site, host)
    hear(start_with(host, {}))
    host.wait_exit()
    host.data.rename(host.home / "away")
    site.add(host)
    start_with(host, {STATE: "existing"})


@mistake("removing", STATIC, "was removed from its cluster", "to add it again")
def a_start_without_data(site, hear):
    site.found()
    host = site["n3"]
    remove(site, host)
    host.wipe()
    site.follow(host, hear(start_with(host, {})))


@mistake("removing", JOIN, "this member has left its cluster and stays out", "delete the file")
def a_start_after_leaving(site, hear):
    site.found()
    host = site["n3"]
    remove(site, host)
    Path(re.search(r"/\S+/left", hear(start_with(host, {})))[0]).unlink()


# Replacing


def lose(site):
    site.found()
    host = site["n3"]
    old = host.id
    host.kill()
    site.write(site["n1"])
    return host, old


@mistake("replacing", JOIN, "has its name now", "stop this member")
def the_replaced_host_boots(site, hear):
    old, _ = lose(site)
    new = site.by_name["n3"] = Host("n3", site.home / "successor")
    new.usual = old.usual
    site.assert_works()
    number = new.id
    new.stop()
    try:
        for _ in range(2):  # at the second start it has no data
            hear(start_with(old, {}))
            old.stop()
    finally:
        old.kill()
    new.start()
    assert new.id == number


@mistake("replacing", BOTH, "does not fit what the other members have")
def a_rolled_back_disk_and_a_lost_majority(site, hear):
    for host in site:  # a new leader would not know what the member had acknowledged
        host.flags += ("--election-timeout=3000",)
    site.found()
    survivor, (host, lost) = site.leader(), site.followers()
    host.stop()
    image = shutil.copytree(host.data, host.home / "image")
    host.start()
    site.write(host)
    site.wait_equal()
    host.kill()
    host.wipe()
    image.rename(host.data)
    said = hear(start_with(host, {}))
    assert "restore" not in said
    for each in (host, lost):
        each.kill()
        each.wipe()
    (survivor.data / re.search(r"empty file (\S+)", said)[1]).touch()
    survivor.stop()
    survivor.start()
    for each in (host, lost):
        start_with(each, {STATIC: None, STATE: None, JOIN: survivor.peer_url})


@mistake("replacing", STATIC, EMPTY, "its data are gone, or")
def no_member_remove(site, hear):
    host, _ = lose(site)
    host.wipe()
    site.follow(host, hear(start_with(host, {STATE: "existing"})))


@mistake("replacing", STATIC, EMPTY, "--data-dir is wrong")
def a_wrong_directory(site, hear):
    host, _ = lose(site)
    site.correct(host, hear(start_with(host, {"--data-dir": host.home / "other"})), "--data-dir")


@mistake("replacing", STATIC, ANOTHER, "has run in it.*emptied --data-dir")
def the_state_new_in_a_cluster_that_has_grown(site, hear):
    site.found(2)
    host = site["n3"]
    site.add(host)
    host.start()
    host.kill()
    host.wipe()
    site.follow(host, hear(start_with(host, {STATE: "new"})))


@mistake("replacing", STATIC, MISMATCH, "has no member at")
def no_member_add_after_the_removal(site, hear):
    host, old = lose(site)
    host.wipe()
    site.ctl(f"member remove {old:x}")
    site.follow(host, hear(start_with(host, {STATE: "existing"})))


@mistake("replacing", STATIC, "was removed from its cluster", "has been added again")
def the_state_new_after_both_steps(site, hear):
    host, old = lose(site)
    host.wipe()
    site.ctl(f"member remove {old:x}")
    site.add(host)
    site.follow(host, hear(start_with(host, {})))


@mistake("replacing", STATIC, MISMATCH, "of this name, is gone")
def a_new_address_and_neither_step(site, hear):
    host, _ = lose(site)
    host.wipe()
    host.peer_port = free_port()
    start_with(host, {STATE: "existing", STATIC: site.initial_cluster()})
    site.follow(host, hear(host).partition("; otherwise")[0])


@mistake("replacing", JOIN, "")
def a_needless_member_remove(site, _):
    host, old = lose(site)
    host.wipe()  # with its old data, a removed member would stay out
    site.ctl(f"member remove {old:x}")


@mistake("replacing", JOIN, "waiting for a cluster to join", "member .*n3.* is running")
def the_old_member_still_runs(site, hear):
    site.found()
    new = site.by_name["new"] = site.make_member("new")
    new.name, new.usual = "n3", site["n3"].usual
    hear(start_with(new, {}))
    site["n3"].kill()
    site.by_name["n3"] = site.by_name.pop("new")


# Restoring


@mistake("restoring", STATIC, TWIN, "restored as the same member", in_ci=True)
@mistake("restoring", JOIN, TWIN, "restored as the same member")
def each_without_the_flags_of_a_cluster(site, hear):
    site.lose_all()
    for host in site:
        site.restore(host, alone=True)
    first, *others = site
    first.start()
    site.write(first)
    for host, said in [(host, hear(start_with(host, {}))) for host in others]:
        assert "member remove" not in said
        site.follow(host, said)
        site.write(first)


@mistake("restoring", BOTH, TWIN, "restored as the same member")
def the_same_and_all_start_at_once(site, hear):
    site.lose_all()
    for host in site:
        site.restore(host, alone=True)
    for host in site:
        host.spawn()
    wait_until(lambda: len(site.running) == 1, "all but one to stop")
    for host in [each for each in site if not each.running]:
        site.follow(host, hear(host))


@mistake("restoring", BOTH, "was restored alone, but its cluster still has a majority")
def one_member_of_a_cluster_that_works(site, hear):
    host, _ = lose(site)
    site.ctl(f"snapshot save {site.backup}")
    site.write(site["n1"])
    site.restore(host, alone=True, more="--replace")
    site.follow(host, hear(start_with(host, {})).partition("; only to")[0])


@mistake("restoring", STATIC, ANOTHER, f"was restored.*{TOKEN}")
def one_with_another_token(site, hear):
    site.lose_all()
    for host in site:
        site.restore(host, more=f"{TOKEN}=other" * (host.name == "n3"))
    site.run(site["n1"], site["n2"])
    site.write(site["n1"])
    site.follow(site["n3"], hear(start_with(site["n3"], {})).partition("; only to")[0])


@mistake("restoring", STATIC, ANOTHER, "was restored without the others")
def the_others_are_not_restored(site, hear):
    site.lose_all()
    first, *others = site
    site.restore(first)
    site.run(*others)
    command = re.search("only to .*`pykvctl (.*?)`", hear(start_with(first, {})))[1]
    for host in site:
        host.stop()
    for host in site:
        own = command.replace("BACKUP", site.backup).replace(str(first.data), str(host.data))
        own = own.replace("--name=n1", f"--name={host.name}")
        site.ctl(own.replace(f"{ADVERTISE}={first.peer_url}", f"{ADVERTISE}={host.peer_url}"))


def restore_with_new_token(site, *hosts, more=""):
    for host in site:
        host.usual[TOKEN] = "restored"
    for host in hosts:
        site.restore(host, more=f"{TOKEN}=restored {more}")


@mistake(
    "restoring",
    BOTH,
    OTHER_DATA,
    r"this member with revision 1000000002 \(1 key,.* with no data",
    in_ci=True,
)
def the_others_start_empty_and_the_backup_is_gone(site, hear):
    site.lose_all()
    first, *others = site
    restore_with_new_token(site, first)
    start_with(first, {}).says("waiting for other members")
    for host in others:
        said = start_with(host, {}).says(OTHER_DATA)
        assert f"to keep the data of {first.peer_url}: leave that member's directory" in said
        assert "to keep this member's data" not in said
    said = hear(first)
    assert "to keep the data of" not in said
    for host in others:
        host.stop()
        host.wipe()
    site.follow(first, re.search("`touch .*?`", said)[0])
    first.wait_ready()
    for host in others if site.way == STATIC else ():
        site.follow(host, start_with(host, {}).says("was removed from its cluster"))
        host.wait_ready()


@mistake("restoring", STATIC, OTHER_DATA, "with revision 1002 .* with revision 1000000002 ")
def one_with_other_flags(site, hear):
    site.lose_all()
    *others, odd = site
    restore_with_new_token(site, *others)
    restore_with_new_token(site, odd, more="--bump-revision=1000 --mark-compacted")
    start_with(odd, {}).says("waiting for other members")
    for host in others:
        start_with(host, {}).says(OTHER_DATA)
    assert "restore the same backup here with the same flags and --replace" in hear(odd)
    odd.stop()
    # A store that has never served has given out no revision, so another bump is not advised.
    assert "restore again" not in site.restore(odd, more=f"{TOKEN}=restored --replace")


@mistake("restoring", STATIC, OTHER_DATA, "this member with no data.*already serve clients")
def one_starts_empty_much_later(site, hear):
    site.lose_all()
    *others, late = site
    restore_with_new_token(site, *others)
    site.run(*others)
    site.write(others[0])
    site.follow(late, hear(start_with(late, {})))


@pytest.mark.in_ci(
    "founding--initial-cluster-the_others_are_not_started", "restoring--initial-cluster-*_is_gone"
)
@pytest.mark.parametrize("row", ROWS)
def test_each_common_operator_mistake_gets_a_message_whose_advice_works(row):
    heard = []

    def hear(host):
        heard.append(host.says(row.message))
        print(heard[-1])
        assert re.search(row.cause, heard[-1])
        return heard[-1]

    with memory_directory() as home, ending(site := Site(home, row.way)):
        row.play(site, hear)
        assert bool(heard) == bool(row.message)
        site.assert_works()


def test_the_manual_lists_the_error_message_of_each_common_operator_mistake():
    page = (Path(__file__).parents[4] / "docs/reference/member-messages.md").read_text()
    section = page.partition("\n## Usual mistakes\n")[2].partition("\n## ")[0]
    rows = [line.split(" | ") for line in section.splitlines() if line.startswith("| ")][2:]
    told = {(task[2:], text) for task, cell, *_ in rows for text in re.findall("`(.*?)`", cell)}
    table = [each.values[0] for each in ROWS]
    assert told == {(row.task, row.message) for row in table if row.message}
    assert {(row.task, row.way) for row in table} == {(t, way) for t in TASKS for way in BOTH}
