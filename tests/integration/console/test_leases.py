"""The page Leases agrees with the library about holders and waiters."""

import socket
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest

from pykvd import Client
from tests.harness import PYKVD, running
from tests.harness.server import newest_etcd
from tests.integration.console.browser import CUT_OFF, console, press
from tests.integration.console.editing import finish
from tests.integration.console.local_console import local_console


@pytest.fixture(autouse=True)
def without_leases(client):
    yield
    for lease in client.leases():
        client.existing_lease(lease).revoke()


def opened(tab):
    tab.open("#/watch")
    page = tab.open("#/leases")
    page.locator(".cards > *").first.wait_for()
    return page


def card(page, name):
    """The titles of a card's lists, each with the number of its entries."""
    found = page.get_by_role("region", name=f"{name}/", exact=True)
    sizes = [each.locator("li").count() for each in found.locator("ul").all()]
    return dict(zip(found.locator(".role").all_inner_texts(), sizes, strict=True))


def contend(client, prefix):
    lease = client.lease(600)
    client.put(f"{prefix}/{lease.id:x}", "", lease=lease)


def test_the_leases_page_counts_all_holders_and_waiters_of_a_semaphore(tab, client):
    with ExitStack() as stack:
        shared = stack.enter_context(client.lease(600))
        for _ in range(2):
            stack.enter_context(client.semaphore("api", 25, lease=shared))
        for _ in range(23):
            stack.enter_context(client.semaphore("api", 25))
        contend(client, "api/of-25")
        page = opened(tab)
        assert page.locator(".card h3").all_inner_texts() == ["api"]
        assert card(page, "api") == {"Held by 25 of 25": 25, "1 other waits": 1}


def test_semaphores_with_nested_names_get_separate_cards(tab, client):
    with (
        client.semaphore("net/host", 2),
        client.lock("net/log"),
        client.semaphore("net", 2, timeout=30),
        client.semaphore("net", 2, timeout=30),
    ):
        page = opened(tab)
        assert card(page, "net") == {"Held by 2 of 2": 2}
        assert card(page, "net/host") == {"Held by 1 of 2": 1}
        assert card(page, "net/log") == {"Held by": 1}


def test_the_leases_page_shows_a_lock_as_blocked_by_an_older_lock_nested_under_its_name(
    tab, client
):
    client.put("outer/data", "")
    with client.lock("outer"), client.lock("outer/later"), client.lock("blocked/inner"):
        contend(client, "blocked")
        page = opened(tab)
        assert card(page, "outer") == {"Held by": 1}
        assert card(page, "blocked") == {"Blocked by another key below this name": 1, "1 waits": 1}


def test_a_lock_whose_key_was_detached_from_its_lease_is_still_shown_as_held(tab, client):
    with client.lock("edited") as lock:
        client.put(lock.key, "edited by hand")
        contend(client, "edited")
        assert card(opened(tab), "edited") == {"Held by": 1, "1 other waits": 1}


@pytest.mark.long
def test_semaphore_holders_are_shown_despite_10000_other_keys_under_its_prefix(tab, client):
    client.put_many({f"big/-{number}": "" for number in range(10_001)})
    with client.semaphore("big", 2), client.semaphore("big", 2):
        assert card(opened(tab), "big") == {"Held by 2 of 2": 2}


def test_the_leases_page_names_host_and_process_of_pykvctl_lock(tab, server):
    command = [sys.executable, "-m", "pykvctl", "--endpoints", server.endpoint, "lock", "job"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as holder:
        try:
            assert holder.stdout.readline().startswith(b"job/")
            assert holder.stdout.readline() == b"\n"  # as with etcdctl
            shown = opened(tab).get_by_role("region", name="job/").get_by_role("link")
            assert shown.inner_text() == f"{socket.gethostname()} pid {holder.pid}"
        finally:
            holder.terminate()


def test_revoking_a_workers_lease_warns_that_its_jobs_may_run_twice(browser, server, client):
    queue = client.queue("mail")
    queue.put("a")
    phone = {"width": 360, "height": 700}
    with queue.claim(), console(browser, server.url, viewport=phone) as tab:
        page = opened(tab)
        assert page.evaluate(CUT_OFF) == []
        press(page.get_by_role("row").filter(has_text="mail"), "Revoke")
        assert "may run twice" in page.get_by_role("dialog").inner_text()


def test_a_holder_whose_lease_is_on_another_page_can_be_broken(tab, client):
    holder, *_ = leases = [client.lease(600, id=number) for number in range(160, 0, -1)]
    for lease in leases:
        client.put(f"crowded/{lease.id:x}", "", lease=lease)
    page = opened(tab)
    press(page.get_by_role("region", name="crowded/"), "Break")
    dialog = page.get_by_role("dialog", name=f"Revoke the lease {holder.id:x}")
    dialog.get_by_text("loses crowded").wait_for()
    finish(dialog, "Revoke")
    assert holder.id not in client.leases()


def test_a_lease_is_found_by_its_id_as_pykvctl_prints_it(tab, client):
    client.lease(600, id=0x0DC46EB698E9B48F)
    client.lease(600)
    page = opened(tab)
    box = page.get_by_label("Find leases")
    for text in ("0dc46eb698e9b48f", " 0DC46EB698E9B48F "):
        box.fill("no such lease")
        page.get_by_text("0 of 2 leases found").wait_for()
        box.fill(text)
        page.get_by_text("1 of 2 leases found").wait_for()


@contextmanager
def tenant(browser, kind):
    """A client in /shop/, and the tab of a user who may read nothing else."""
    with (
        running(kind, ["--bcrypt-cost=4"]) as server,
        Client(server.endpoint, user="root", password="pw", timeout=60) as root,
    ):
        contend(root, "foreign")  # with this lease the server refuses a tenant the list
        for user in ("root", "shop"):
            root.auth.add_user(user, "pw")
            root.auth.add_role(user)
            root.auth.grant_role(user, user)
        root.auth.grant_permission("shop", "readwrite", "/shop/", prefix=True)
        root.auth.enable()
        with local_console(server.endpoint) as url, console(browser, url) as tab:
            dialog = tab.open().get_by_role("dialog")
            dialog.get_by_label("Name").fill("shop")
            dialog.get_by_label("Password").fill("pw")
            dialog.get_by_role("button", name="Log in").click()
            dialog.wait_for(state="hidden")
            yield root.namespace("/shop/"), tab


def test_the_leases_page_shows_a_non_root_users_lock_and_claim_despite_10000_queued_jobs(browser):
    with tenant(browser, PYKVD) as (shop, tab):
        queue = shop.queue("jobs")
        queue.put_many(["now"] * 10_000)
        with shop.lock("locks/deploy"), queue.claim():
            page = opened(tab)
            assert card(page, "/shop/locks/deploy") == {"Held by": 1}
            assert page.get_by_role("row").filter(has_text="jobs").count() == 1


def test_the_console_shows_a_prefix_limited_user_its_locks_on_a_real_etcd(browser):
    with tenant(browser, newest_etcd()[1]) as (shop, tab), shop.lock("deploy"):
        assert card(opened(tab), "/shop/deploy") == {"Held by": 1}
        tab.open("#/keys//shop/deploy/").get_by_title("has a lease").wait_for()
