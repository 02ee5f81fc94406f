"""A restore names the later changes of users and roles that it undoes."""

import shutil
from pathlib import Path

import pytest

import pykvd
import pykvd.backup
from tests.harness import wait_until
from tests.integration.backup.site import Site
from tests.integration.pykvctl.runner import run_cli

UNDOES = "the archive has later changes of auth, which this restore undoes: "
DOUBTED = "a later timeline had other auth than this restore has"
UNCHECKED = "could not check the archive for later changes of auth"


@pytest.fixture
def site(tmp_path: Path) -> Site:
    return Site(tmp_path)


def add_accounts(client: pykvd.Client) -> int:
    """Add users and roles; return a revision that has them, and no later change."""
    for name in ("root", "leaver", "shop", "demoted", "steady"):
        client.auth.add_user(name, "old secret")
        client.auth.add_role(name)
        client.auth.grant_role(name, name)
    client.auth.grant_permission("shop", "read", "/shop/", prefix=True)
    good = client.put("key", "good").revision
    client.put("key", "bad")
    return good


def archive_with_a_later_snapshot(site: Site, *, deletes: bool = True) -> int:
    with site.serving("one", bcrypt_cost=4) as client:
        good = add_accounts(client)
        if deletes:
            client.auth.delete_user("leaver")
    with site.serving("one", backup_every=0.2) as client:
        before = site.objects("snapshot")
        client.put("key", "later")
        wait_until(lambda: site.objects("snapshot") != before, "another snapshot")
    return good


def test_a_restore_names_each_later_change_of_auth_and_no_secret(site: Site) -> None:
    with site.serving("one", bcrypt_cost=4) as client:
        good = add_accounts(client)
        client.auth.delete_user("leaver")
        client.auth.delete_role("leaver")
        client.auth.change_password("shop", "new secret")
        client.auth.revoke_role("demoted", "demoted")
        client.auth.revoke_permission("shop", "/shop/", prefix=True)
        client.auth.add_user("new\ncomer", "new secret")
        client.auth.add_role("recent")
        client.auth.enable()
    words = ["backup", "restore", site.place, f"--revision={good}", f"--data-dir={site.home}/two"]
    _, errors, status = run_cli(words, {})
    assert status == 0
    (warning,) = (each for each in errors.decode().splitlines() if each.startswith("Warning"))
    assert warning == (
        f"Warning: {UNDOES}auth is off, so every client has full access; "
        'deleted users are back: "leaver"; users have their old passwords: "shop"; '
        'users have their old roles: "demoted"; newer users are missing: "new\\ncomer"; '
        'deleted roles are back: "leaver"; roles have their old permissions: "shop"; '
        'newer roles are missing: "recent". Before clients connect, repeat these changes with '
        "`pykvctl user`, `pykvctl role` and `pykvctl auth`"
    )
    assert site.restore("latest").warnings == ()


@pytest.mark.parametrize("deletes", [True, False])
def test_a_restore_compares_its_users_with_a_later_snapshot(site: Site, deletes: bool) -> None:
    good = archive_with_a_later_snapshot(site, deletes=deletes)
    warnings = site.restore("two", revision=good).warnings
    assert ['deleted users are back: "leaver"' in each for each in warnings] == [True] * deletes
    assert not [*(site.home / "two").rglob("*later*")]


def test_a_restore_is_quiet_if_only_keys_and_leases_changed_later(site: Site) -> None:
    with site.serving("one", bcrypt_cost=4) as client:
        good = add_accounts(client)
        client.put("leased", "later", lease=client.lease(600))
    assert site.restore("two", revision=good).warnings == ()


def test_a_restore_sees_the_changes_of_a_cluster_that_was_restored_since(site: Site) -> None:
    with site.serving("one", bcrypt_cost=4) as client:
        good = add_accounts(client)
    site.restore("two")
    with site.serving("two") as client:
        client.auth.delete_user("leaver")
    (warning,) = site.restore("three", revision=good).warnings
    assert warning.startswith(f'{DOUBTED} (other users or roles: "leaver"). ')


def abandoned_restore(site: Site) -> int:
    """Restore too far back, to before auth was set up; return the revision that was meant."""
    with site.serving("one", bcrypt_cost=4) as client:
        for name in ("leaver", "late leaver"):
            client.auth.add_user(name, "old secret")
        too_early = client.put("key", "early").revision
        client.put("key", "next")
        for name in ("root", "newcomer"):
            client.auth.add_user(name, "old secret")
        client.auth.grant_role("root", "root")
        client.auth.enable()
        with pykvd.Client(site.endpoint, user="root", password="old secret") as root:
            meant = root.put("key", "good").revision
            site.archived(root.put("key", "bad").revision)
            root.put("key", "worse")
            root.auth.delete_user("leaver")
    site.restore("two", revision=too_early)
    return meant


def test_an_abandoned_restore_hides_no_change_and_its_auth_is_only_to_be_checked(
    site: Site,
) -> None:
    meant = abandoned_restore(site)
    with site.serving("two", bcrypt_cost=4) as client:
        client.auth.delete_user("late leaver")
    undone, doubted = site.restore("three", revision=meant).warnings
    assert undone.startswith(f'{UNDOES}deleted users are back: "leaver". ')
    details = 'auth was off; other users or roles: "late leaver", "newcomer", "root"'
    assert doubted.startswith(f"{DOUBTED} ({details}). ")
    assert "repeat" not in doubted


def test_a_restore_sees_what_changed_without_backups_after_a_restore_that_went_back(
    site: Site,
) -> None:
    with site.serving("one", bcrypt_cost=4) as client:
        good = add_accounts(client)
    site.restore("two", revision=good)
    with site.serving("two", backup_to="") as client:
        client.auth.delete_user("leaver")
    with site.serving("two"):
        pass
    (warning,) = site.restore("three", revision=good).warnings
    assert warning.startswith(f'{DOUBTED} (other users or roles: "leaver"). ')


def test_a_restore_says_that_auth_was_off_when_a_later_timeline_began(site: Site) -> None:
    login = {"user": "root", "password": "old secret"}
    with site.serving("one", bcrypt_cost=4) as client:
        add_accounts(client)
        client.auth.enable()
        with pykvd.Client(site.endpoint, **login) as root:
            good = root.put("key", "good").revision
            root.put("key", "bad")
    site.restore("two", revision=good)
    with site.serving("two", backup_to=""), pykvd.Client(site.endpoint, **login) as root:
        root.auth.disable()
    with site.serving("two"):
        pass
    (warning,) = site.restore("three", revision=good).warnings
    assert warning.startswith(f"{DOUBTED} (auth was off). ")


def test_a_restore_says_that_auth_was_on_in_a_later_timeline(site: Site) -> None:
    with site.serving("one", bcrypt_cost=4) as client:
        good = add_accounts(client)
    site.restore("two", revision=good)
    with site.serving("two", backup_to="") as client:
        client.auth.enable()
    with site.serving("two"):
        pass
    (warning,) = site.restore("three", revision=good).warnings
    assert warning.startswith(f"{DOUBTED} (auth was on). ")


def test_a_change_that_the_restored_timeline_shows_is_named_only_once(site: Site) -> None:
    with site.serving("one", bcrypt_cost=4) as client:
        good = add_accounts(client)
        client.auth.delete_user("leaver")
        later = client.put("key", "after the deletion").revision
        client.put("key", "bad")
    site.restore("two", revision=later)
    with site.serving("two"):
        pass
    (warning,) = site.restore("three", revision=good).warnings
    assert warning.startswith(f'{UNDOES}deleted users are back: "leaver". ')


def test_a_restore_sees_changes_in_the_pruned_part_of_a_later_timeline(site: Site) -> None:
    with site.serving("one", bcrypt_cost=4) as client:
        good = add_accounts(client)
    first = {*site.objects("snapshot")}
    site.restore("two", revision=good)
    with site.serving("two") as client:
        client.auth.delete_user("leaver")
    (expired,) = {*site.objects("snapshot")} - first
    with site.serving("two", backup_every=0.2, backup_keep="1s"):
        wait_until(lambda: not expired.exists(), "the pruning")
    (warning,) = site.restore("three", revision=good).warnings
    assert warning.startswith(f'{DOUBTED} (other users or roles: "leaver"). ')


def test_unreadable_snapshots_in_between_do_not_hide_what_the_newest_shows(site: Site) -> None:
    """They may be in cold storage, from which only the restored one was fetched."""
    good = archive_with_a_later_snapshot(site, deletes=False)
    needed, *_ = site.objects("snapshot")
    site.restore("two", revision=good)
    with site.serving("two") as client:
        client.auth.delete_user("leaver")
    cold = {*site.objects("snapshot")} - {needed}
    before = len(cold) + 1
    with site.serving("two", backup_every=0.2):
        wait_until(lambda: len(site.objects("snapshot")) > before, "another snapshot")
    for each in cold:
        each.write_bytes(b"damaged")
    found, *_ = site.restore("three", revision=good).warnings
    assert found.startswith(f'{DOUBTED} (other users or roles: "leaver"). ')


def test_a_later_timeline_shows_what_the_restored_ones_unreadable_snapshots_hide(
    site: Site,
) -> None:
    good = archive_with_a_later_snapshot(site)
    with site.serving("one") as client:
        later = client.put("key", "after the deletion").revision
        client.put("key", "bad")
    needed, *cold = site.objects("snapshot")
    site.restore("two", revision=later)
    with site.serving("two"):
        wait_until(lambda: {*site.objects("snapshot")} - {needed, *cold}, "another snapshot")
    for each in cold:
        each.write_bytes(b"damaged")
    found, unchecked = site.restore("three", revision=good).warnings
    assert found.startswith(f'{DOUBTED} (other users or roles: "leaver"). ')
    assert unchecked.startswith(UNCHECKED)


def test_a_restore_reads_only_the_last_of_a_series_of_deployments(site: Site) -> None:
    with site.serving("one", bcrypt_cost=4) as client:
        good = add_accounts(client)
    first = {*site.objects("snapshot")}
    site.restore("two", if_missing=True)
    with site.serving("two") as client:
        client.auth.delete_user("leaver")
    (between,) = {*site.objects("snapshot")} - first
    site.restore("three", if_missing=True)
    with site.serving("three"):
        pass
    between.write_bytes(b"damaged")
    (warning,) = site.restore("four", revision=good).warnings
    assert warning.startswith(f'{UNDOES}deleted users are back: "leaver". ')


def test_an_unreadable_later_snapshot_does_not_fail_a_restore(site: Site) -> None:
    good = archive_with_a_later_snapshot(site)
    newest = site.objects("snapshot")[-1]
    newest.write_bytes(newest.read_bytes()[:-1])
    done = site.restore("two", revision=good)
    assert done.revision == good
    (warning,) = done.warnings
    assert warning.startswith(UNCHECKED)
    assert "is damaged" in warning


def test_a_restore_reports_what_it_found_before_an_unreadable_later_log(site: Site) -> None:
    with site.serving("one", bcrypt_cost=4) as client:
        good = add_accounts(client)
        client.auth.delete_user("leaver")
        site.archived(client.put("key", "later").revision)
        client.put("key", "last")
    site.objects("log")[-1].write_bytes(b"damaged")
    found, unchecked = site.restore("two", revision=good).warnings
    assert '"leaver"' in found
    assert unchecked.startswith(UNCHECKED)


def test_the_later_snapshot_is_not_downloaded_to_a_disk_that_it_would_fill(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    good = archive_with_a_later_snapshot(site)
    nearly_full = shutil.disk_usage(site.home)._replace(free=1000)
    monkeypatch.setattr("pykvd.backup.later_auth.disk_usage", lambda _: nearly_full)
    (warning,) = site.restore("two", revision=good).warnings
    assert warning.startswith(UNCHECKED)
    assert "disk space" in warning
