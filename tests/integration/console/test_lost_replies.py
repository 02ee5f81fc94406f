"""A dialog whose reply is lost says that it may have written, and a second attempt does no harm.

`test_undo.py` has renames and imports, and `test_queues.py` the dialogs of queues.
"""

import pytest

from pykvd import Client
from tests.harness import free_port
from tests.integration.cluster.cluster import clustered
from tests.integration.console.browser import console, log_in, press, reload
from tests.integration.console.editing import (
    below,
    file,
    finish,
    losing_a_reply,
    repeat_after_a_lost_reply,
    review,
)


def opened(place, name):
    """Press the button `name` in a page or a part of it; returns the dialog."""
    press(place, name)
    return getattr(place, "page", place).get_by_role("dialog")


def test_a_key_is_created_deleted_and_restored_once(tab, client):
    page = tab.open("#/keys//one/")
    dialog = opened(page, "New key")
    dialog.get_by_role("textbox", name="Key").fill("/one/key")
    press(dialog, "Review")
    assert repeat_after_a_lost_reply(dialog, "Save") is None
    assert client.get("/one/key").version == 1

    page.get_by_role("heading", name="/one/key").wait_for()
    assert repeat_after_a_lost_reply(opened(page, "Delete …"), "Delete 1 key") is None
    assert client.get("/one/key") is None

    with losing_a_reply(page):
        opened(page, "Undo").get_by_text("may have been made").wait_for()
    finish(dialog, "Try again")
    assert client.get("/one/key").version == 1

    client.put("/one/key", "newer")
    tab.open("#/key//one/key?tab=history").get_by_role("option").nth(1).click()
    with losing_a_reply(page):
        opened(page, "Restore this value").get_by_text("may have been made").wait_for()
    finish(dialog, "Try again")
    assert (client.get("/one/key").value, client.get("/one/key").version) == (b"", 3)


def test_a_folder_is_deleted_and_restored_once(tab, client):
    client.put_many({"/all/a": "1", "/all/b": "2"})
    page = tab.open("#/keys//all/")
    dialog = opened(page, "Delete 2 keys")
    dialog.get_by_role("textbox").fill("2")
    assert repeat_after_a_lost_reply(dialog, "Delete 2 keys") is None
    assert below(client, "/all/") == {}

    press(page, "Deleted keys")
    page.get_by_role("checkbox", name="/all/a").check()
    with losing_a_reply(page):
        opened(page, "Restore 1 key").get_by_text("0 of 1 key; 1 more may be written").wait_for()
    finish(dialog, "Try again")
    assert client.get("/all/a").version == 1
    client.delete("/all/a")
    reload(page)
    assert repeat_after_a_lost_reply(opened(page, "Restore this deletion"), "Restore 1 key") is None
    assert (client.get("/all/a").value, client.get("/all/a").version) == (b"1", 1)


@pytest.mark.parametrize(
    ("action", "given"), [("Copy", "/Copy/b"), ("Upload", [file("b", b"new")])], ids=["copy", "up"]
)
def test_a_copy_or_upload_that_may_have_been_written_can_be_undone(tab, client, action, given):
    client.put_many({f"/{action}/a": "new", f"/{action}/b": "old"})
    dialog = review(tab, f"#/key//{action}/{'a' if action == 'Copy' else 'b'}", action, given)
    with losing_a_reply(tab.page):
        press(dialog, f"{action} 1 key")
        dialog.get_by_text("1 more may be written").wait_for()
    press(dialog, "Review")
    dialog.get_by_text("Nothing would change").wait_for()
    finish(dialog, "Close")
    finish(opened(tab.page, "Undo"), "Restore 1 key")
    assert client.get(f"/{action}/b").value == b"old"


def test_leases_quotas_and_maintenance(tab, client):
    lease = client.lease(600)
    dialog = opened(tab.open("#/leases"), "Revoke")
    assert repeat_after_a_lost_reply(dialog, "Revoke", "lease/revoke") is None
    assert lease.id not in client.leases()

    page = tab.open("#/cluster")
    opened(page, "Set a quota").get_by_label("Maximum keys").fill("1000")
    assert "earlier attempt" in repeat_after_a_lost_reply(dialog, "Save", "quota/set")
    assert [each.max_keys for each in client.quotas.list()] == [1000]
    repeat_after_a_lost_reply(opened(page, "Delete the quota"), "Delete", "quota/delete")
    assert client.quotas.list() == []

    client.put("/compacted", "")
    opened(page, "Compact").get_by_label("Keep").select_option("only the current values")
    press(dialog, "Review")
    assert repeat_after_a_lost_reply(dialog, "Compact", "kv/compaction") is None
    page.get_by_text("was compacted already").wait_for()
    press(page, "Defragment")
    assert repeat_after_a_lost_reply(dialog, "Defragment", "maintenance/defragment") is None


def test_users_and_roles(tab, server, client):
    page = tab.open("#/access")
    dialog = page.get_by_role("dialog")
    user, role = (page.get_by_role("region", name=name, exact=True) for name in ("root", "app"))

    def type_password(password):
        for field in dialog.locator("[type=password]").all():
            field.fill(password)

    opened(page, "Add a user").get_by_label("Name").fill("root")
    type_password("first")
    assert "earlier attempt" in repeat_after_a_lost_reply(dialog, "Add", "auth/user/add")
    press(user, "Password")
    type_password("pw")
    press(dialog, "Review")
    assert repeat_after_a_lost_reply(dialog, "Change", "auth/user/changepw") is None
    opened(page, "Add a role").get_by_label("Name").fill("app")
    repeat_after_a_lost_reply(dialog, "Add", "auth/role/add")
    opened(role, "Allow").get_by_label("Key or prefix").fill("/app/")
    assert repeat_after_a_lost_reply(dialog, "Allow", "auth/role/grant") is None
    repeat_after_a_lost_reply(opened(role, "Revoke"), "Revoke", "auth/role/revoke")
    role.get_by_text("no permissions yet").wait_for()
    repeat_after_a_lost_reply(opened(role, "Delete"), "Delete", "auth/role/delete")
    role.wait_for(state="detached")
    opened(user, "Grant a role").get_by_label("Role").select_option("root")
    assert repeat_after_a_lost_reply(dialog, "Grant", "auth/user/grant") is None

    with losing_a_reply(page, "auth/enable"):
        press(opened(page, "Enable authentication"), "Enable")
        log_in(page)
    dialog.get_by_text("may have been made").wait_for()
    finish(dialog, "Cancel")
    with Client(server.endpoint, user="root", password="pw") as root:
        assert root.auth.status().enabled
    repeat_after_a_lost_reply(opened(page, "Disable authentication"), "Disable", "auth/disable")
    repeat_after_a_lost_reply(opened(user, "Revoke"), "Revoke", "auth/user/revoke")
    user.get_by_text("no roles").wait_for()
    repeat_after_a_lost_reply(opened(user, "Delete"), "Delete", "auth/user/delete")
    assert client.auth.users() == []


@pytest.mark.long
def test_members(browser):
    with clustered(("n1", "n2")) as cluster:
        cluster.start()
        leader = cluster.leader()
        (other,) = (each for each in cluster if each is not leader)
        with console(browser, leader.url) as tab:
            page = tab.open("#/cluster")
            dialog = opened(page, "Make leader")
            assert repeat_after_a_lost_reply(dialog, "Transfer", "transfer-leadership") is None
            assert cluster.leader() is other

            peer = f"http://127.0.0.1:{free_port()}"
            card = page.locator(".card", has_text=peer)
            opened(page, "Add a member").get_by_label("Peer URL").fill(peer)
            assert "earlier attempt" in repeat_after_a_lost_reply(dialog, "Add", "member/add")
            assert f"NAME={peer}" in card.locator("pre").inner_text()
            refusal = repeat_after_a_lost_reply(opened(card, "Promote"), "Promote", "promote")
            assert "has not caught up" in refusal
            repeat_after_a_lost_reply(opened(card, "Remove"), "Remove", "member/remove")
            card.wait_for(state="detached")
