"""Trouble with the keys: room for them, their integrity, and their backups."""

import asyncio
import re
from contextlib import suppress

import pytest

import pykvd
from pykvd.client import EtcdError
from tests.harness import ETCD, PYKVD, running, wait_until
from tests.harness.damage import change_in_place, store_file
from tests.harness.table_changes import grant_root
from tests.integration.cluster.cluster import clustered
from tests.integration.cluster.values import SECRET, write
from tests.integration.doctor.visits import Doctor

SMALL = "--quota-backend-bytes=4194304"
VALUE = b"v" * 100_000


def fill(server, key, value=VALUE):
    with pykvd.Client(server.endpoint, timeout=60) as client, suppress(EtcdError):
        for number in range(1000):
            client.put(key(number), value)
            client.maintenance.hash_kv()  # forces a commit; the quota counts only the file


def has_room(server):
    with pykvd.Client(server.endpoint, timeout=60) as client:
        return all(client.put(f"more/{number}", VALUE) for number in range(10))


def test_doctors_advice_clears_a_nospace_alarm_caused_by_live_keys():
    with running(PYKVD, [SMALL]) as server:
        fill(server, "junk/{}".format)
        doctor = Doctor(server)
        advice = doctor.finds("alarms", "NOSPACE")["advice"]
        assert advice.startswith("live keys fill the store")
        assert "--quota-backend-bytes" in advice
        assert "if the alarm does not end by itself" in advice
        doctor.run(re.search("`pykvctl (del .*?)`", advice)[1].replace("PREFIX", "junk/"))
        finding = doctor.finds("alarms", "NOSPACE")
        assert "defrag" not in finding["advice"]
        doctor.follow(finding, 1)
        doctor.is_content("alarms")
        assert has_room(server)


def test_a_write_refused_for_space_fits_after_following_doctors_advice():
    flags, value = [f"--quota-backend-bytes={16 << 20}"], bytes(1 << 20)
    with running(PYKVD, flags) as server, pykvd.Client(server.endpoint, timeout=60) as client:
        fill(server, lambda _: "key", value)
        doctor = Doctor(server)
        doctor.follow(doctor.finds("alarms", "NOSPACE"))
        assert client.put("key", value)


@pytest.mark.etcd
def test_doctors_advice_clears_a_nospace_alarm_of_etcd():
    # Large enough that history still fills most of it after a defragmentation.
    with running(ETCD, [f"--quota-backend-bytes={32 << 20}"]) as server:
        fill(server, lambda _: "key")
        doctor = Doctor(server)
        finding = doctor.finds("alarms", "NOSPACE")
        assert "by itself" not in finding["advice"]
        doctor.follow(finding)
        # The timing of etcd's commits decides whether there are enough free pages for this step.
        if "`pykvctl defrag --cluster`, and run doctor again" in finding["advice"]:
            doctor.follow(doctor.finds("quota", "left below the quota"), 2)
        assert has_room(server)


@pytest.mark.long
@pytest.mark.parametrize("is_compacted", [False, True])
def test_doctors_advice_frees_a_quota_filled_by_history_or_free_pages(is_compacted):
    with running(PYKVD, [SMALL, "--auto-disarm=false"]) as server:
        fill(server, lambda _: "key")
        doctor = Doctor(server)
        finding = doctor.finds("quota", "left below the quota")
        assert finding["advice"].startswith("drop all history")
        assert "if you still have a deletion to undo" in finding["advice"]
        doctor.follow(finding, 1 if is_compacted else 2)
        if is_compacted:
            wait_until(lambda: "free the unused" in str(doctor.examine()), "free pages", pause=0.5)
            doctor.follow(doctor.finds("quota", "left below the quota"), 2)
        doctor.follow(doctor.finds("alarms", "NOSPACE"))
        doctor.is_content("quota")
        assert has_room(server)


@pytest.mark.long
def test_doctor_reports_prefixes_that_are_at_their_quota_or_refuse_writes():
    with running(PYKVD) as server, pykvd.Client(server.endpoint, timeout=60) as client:
        doctor = Doctor(server)
        doctor.run("quota set /a/ --keys=2 --bytes=1000")
        for key in ("/a/1", "/a/2"):
            client.put(key, "")
        assert "delete keys there" in doctor.finds("prefixes", '"/a/" is full')["advice"]
        client.delete("/a/2")
        doctor.is_content("prefixes")

        for _ in range(30):
            with pytest.raises(EtcdError):
                client.put("/a/2", VALUE)
        assert "quota set" in doctor.finds("prefixes", '"/a/" has refused writes')["advice"]
        doctor.run("quota set /a/ --bytes=1MB")
        client.put("/a/2", VALUE)
        doctor.is_content("prefixes", "--window=1s")


@pytest.mark.long
async def test_doctor_reports_that_compaction_never_ran_and_its_advice_fixes_it():
    with running(PYKVD) as server:
        async with pykvd.AsyncClient(server.endpoint, timeout=60) as client:
            for _ in range(200):
                await asyncio.gather(*(client.put("k", "") for _ in range(500)))
        doctor = Doctor(server)
        finding = await asyncio.to_thread(doctor.finds, "compaction", "no compaction yet")
        await asyncio.to_thread(doctor.follow, finding)
        await asyncio.to_thread(doctor.is_content, "compaction")


def test_doctor_and_log_name_the_table_and_the_members_that_differ_while_writes_go_on():
    with clustered() as cluster:
        odd = cluster["n3"]
        odd.flags += ("--leader-priority=0",)
        cluster.start()
        with pykvd.Client(odd.endpoint, timeout=60) as client:
            client.auth.add_user("bob", "password")
        for member in cluster:
            member.stop()
        grant_root(odd.data)
        cluster.start()
        doctor = Doctor(cluster["n1"])
        finding = doctor.finds("integrity", 'the table "users" differs between n[12] and n3$')
        assert finding["severity"] == "critical"
        doctor.follow(finding)
        lines = (line for member in cluster for line in member.log() if "table" in line)
        assert ("users", "n3") in {(line["table"], line["remote-peer-name"]) for line in lines}
        doctor.run("put key value")

        odd_id = odd.id
        odd.kill()
        doctor.run(f"member remove {odd_id:x}")
        doctor.run(f"member add n3 --peer-urls={odd.peer_url}")
        odd.wipe()
        odd.state = "existing"
        odd.flags = cluster.flags
        odd.start()
        doctor.is_content("integrity")


@pytest.mark.long
def test_doctor_reports_a_corrupt_member_and_its_advice_replaces_it():
    with clustered() as cluster:
        cluster.start()
        write(cluster)
        victim, doctor = cluster["n3"], Doctor(cluster["n1"])
        change_in_place(store_file(victim.data), SECRET, b"T")
        assert "its log has the commands" in doctor.finds("integrity", "n3 has corrupt")["advice"]
        alarm = doctor.finds("alarms", "CORRUPT")
        wait_until(lambda: "member remove" in victim.messages(), "the commands")
        commands = re.findall(
            r"pykvctl (member (?:remove \w+|add n3 [\w=:/.-]+))", victim.messages()
        )
        victim.kill()
        for command in commands[:2]:
            doctor.run(command)
        victim.wipe()
        victim.state = "existing"
        victim.start()
        doctor.follow(alarm)
        doctor.is_content("integrity")


@pytest.mark.long
@pytest.mark.parametrize(
    "text", ["does not see the leader's backups", "no backups while n2 or n3 leads"]
)
def test_doctor_reports_members_that_do_not_share_a_backup_location(text):
    with clustered() as cluster:
        usual = (*cluster.flags, "--backup-lag=300ms")
        for member in cluster if "see" in text else [cluster["n1"]]:
            member.flags = (*usual, f"--backup-to={member.home / 'backups'}")
        cluster.start()
        doctor = Doctor(*cluster)
        assert "give all members the same `--backup-to`" in doctor.finds("backups", text)["advice"]
        for member in cluster:
            member.kill()
            member.flags = (*usual, f"--backup-to={cluster.home / 'backups'}")
        cluster.start()
        doctor.is_content("backups")
        assert "the newest restorable backup is" in str(doctor.last)


def test_doctor_reports_backups_that_the_current_key_cannot_decrypt(tmp_path):
    key, old, new = tmp_path / "key", "aa" * 32, "bb" * 32
    with clustered(["n1"]) as cluster:
        (member,) = cluster
        flags = f"--backup-to={tmp_path / 'b'}", f"--backup-key-file={key}", "--backup-lag=300ms"
        member.flags = (*cluster.flags, *flags)
        # The second start with the new key finds a snapshot that it can read.
        for keys in (old, new, new, f"{new}\n{old}"):
            key.write_text(keys)
            cluster.start()
            if keys == new:
                Doctor(member).finds("backups", "cannot read older backups")
                wait_until(lambda: len(list(tmp_path.glob("b/*/0*snapshot*"))) > 1, "a snapshot")
            else:
                Doctor(member).is_content("backups")
            member.kill()
