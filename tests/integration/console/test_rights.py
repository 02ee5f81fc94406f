"""Granting and revoking permissions in the console, and how open pages follow such changes."""

import pytest

from pykvd import Client
from tests.harness import PYKVD, running
from tests.integration.console.browser import console, focused, log_in, press
from tests.integration.console.editing import finish, review_edit, save


@pytest.fixture(scope="module")
def server():
    with running(PYKVD, ["--bcrypt-cost=4"]) as server:
        yield server


@pytest.fixture(scope="module", autouse=True)
def root(server):
    with Client(server.endpoint, user="root", password="pw") as root:
        for name in ("root", "ann", "bob"):
            root.auth.add_user(name, "pw")
            root.auth.add_role(name)
            root.auth.grant_role(name, name)
        root.put("/secret/plan", "hidden", lease=root.lease(600))
        root.auth.enable()
        yield root


def test_allowing_adds_to_a_role_and_revoking_asks_first(browser, server, root):
    root.auth.grant_permission("bob", "read", "/app/", prefix=True)
    with console(browser, server.url) as tab:
        page = tab.open("#/access")
        log_in(page)
        role = page.get_by_role("region", name="bob").last
        dialog = page.get_by_role("dialog")
        press(role, "Allow")
        dialog.get_by_label("Permission").select_option("WRITE")
        for refused in ("", "/app/*"):
            dialog.get_by_label("Key or prefix").fill(refused)
            press(dialog, "Allow")
            assert dialog.get_by_role("alert").inner_text().startswith("Key or prefix: ")
        dialog.get_by_label("Key or prefix").fill("/app/")
        press(dialog, "Allow")
        role.get_by_text("read and write").wait_for()
        press(role, "Allow")
        dialog.get_by_label("all keys of the store").check()
        press(dialog, "Allow")
        page.get_by_text("bob may now read all keys.").wait_for()

        press(role, "Revoke all keys from bob")
        assert "Users with this role: bob." in dialog.inner_text()
        press(dialog, "Revoke")
        role.get_by_text("all keys").wait_for(state="detached")
        assert role.get_by_role("listitem").all_inner_texts() == ["read and write the prefix /app/"]
        press(page, "Revoke root from root")
        press(dialog, "Revoke")
        dialog.get_by_text("Disable authentication first").wait_for()
        assert focused(page) == "Cancel"
        press(dialog, "Cancel")
        assert role.is_visible()


def test_a_key_with_a_star_and_a_prefix_are_different_rights(browser, server, root):
    root.auth.add_role("stars")
    root.auth.grant_permission("stars", "read", "/s*")
    with console(browser, server.url) as tab:
        page = tab.open("#/access")
        log_in(page)
        role = page.get_by_role("region", name="stars")
        press(role, "Allow")
        dialog = page.get_by_role("dialog")
        dialog.get_by_label("Key or prefix").fill("/s")
        dialog.get_by_label("Permission").select_option("WRITE")
        press(dialog, "Allow")
        role.get_by_text("the prefix /s").wait_for()
        rights = role.get_by_role("listitem").all_inner_texts()
        assert rights == ["read the key /s*", "write the prefix /s"]


def test_names_that_differ_by_a_blank_look_different(browser, server, root):
    root.auth.add_user("ann ", "pw")
    with console(browser, server.url) as tab:
        page = tab.open("#/access")
        log_in(page)
        press(page.get_by_role("region", name="ann\\x20"), "Delete")
        press(page.get_by_role("dialog", name="Delete the user ann\\x20?"), "Delete")
        page.get_by_text("ann\\x20 is deleted").wait_for()
    assert root.auth.users() == ["ann", "bob", "root"]


def test_a_limited_user_works_in_its_folder_and_gets_new_rights_at_once(browser, server, root):
    root.auth.grant_permission("ann", "readwrite", "/ann/", prefix=True)
    root.put("/ann/key", "old")
    with console(browser, server.url) as tab:
        page = tab.open("#/keys")
        log_in(page, "ann")
        page.get_by_role("treeitem", name="/ann/").wait_for()
        assert page.get_by_role("treeitem", name="/secret/").count() == 0
        save(review_edit(tab, "/ann/key", "new"))
        assert root.get("/ann/key").value == b"new"
        press(page, "Rename")
        dialog = page.get_by_role("dialog")
        dialog.get_by_role("textbox").fill("/secret/key")
        press(dialog, "Review")
        dialog.get_by_text("The roles of ann do not allow this").wait_for()
        press(dialog, "Cancel")

        tab.open("#/keys//secret/").get_by_text("Your roles do not let you").wait_for()
        root.auth.grant_permission("ann", "read", "/secret/", prefix=True)
        page.get_by_role("cell", name="hidden").wait_for()
        assert page.get_by_role("button", name="New key").count() == 0
        root.auth.grant_role("ann", "root")
        assert tab.open("#/cluster").get_by_role("button", name="Compact").is_enabled()


def test_no_role_is_chosen_before_the_user_chooses_one(browser, server, root):
    with console(browser, server.url) as tab:
        page = tab.open("#/access")
        log_in(page)
        before = root.auth.user_roles("bob")
        press(page.get_by_role("region", name="bob").first, "Grant a role")
        dialog = page.get_by_role("dialog")
        press(dialog, "Grant")
        assert dialog.get_by_role("alert").inner_text().startswith("Role: ")
        assert root.auth.user_roles("bob") == before


def test_root_types_its_new_password_twice_and_stays_logged_in(browser, server, root):
    with console(browser, server.url) as tab:
        page = tab.open("#/access")
        log_in(page)
        dialog = page.get_by_role("dialog")
        for password in ("other", "pw"):
            press(page.get_by_role("region", name="root").first, "Password")
            dialog.get_by_label("Password").fill(password)
            dialog.get_by_label("The same again").fill("typo")
            press(dialog, "Review")
            dialog.get_by_text("The two passwords differ").wait_for()
            dialog.get_by_label("The same again").fill(password)
            press(dialog, "Review")
            finish(dialog, "Change the password")
            with Client(server.endpoint, user="root", password=password) as again:
                assert again.get("/secret/plan").value == b"hidden"


def test_a_user_is_not_told_that_there_are_no_quotas_if_it_may_see_none(browser, server, root):
    root.quotas.set("/secret/", max_keys=100)
    root.auth.add_user("guest", "pw")
    with console(browser, server.url) as tab:
        page = tab.open("#/cluster")
        log_in(page, "guest")
        page.get_by_text("There are none that you may see.").wait_for()
