"""After a login ends the console shows none of its data, and only the same user can resume."""

from contextlib import nullcontext

import pytest

from pykvd import Client
from tests.harness import PYKVD, running
from tests.integration.console.browser import TIMEOUT_MS, console, log_in, press, reload
from tests.integration.console.editing import review_edit, save
from tests.integration.console.local_console import local_console


def add_users(root):
    for name in ("root", "ann"):
        root.auth.add_user(name, "pw")
        root.auth.add_role(name)
        root.auth.grant_role(name, name)
    root.auth.grant_permission("ann", "readwrite", "/app/", prefix=True)
    root.put("/secret/pw", "hidden", lease=root.lease(600))
    root.auth.enable()


@pytest.fixture(scope="module")
def server():
    with running(PYKVD, ["--bcrypt-cost=4"]) as server:
        yield server


@pytest.fixture(scope="module", autouse=True)
def root(server):
    with Client(server.endpoint, user="root", password="pw") as root:
        add_users(root)
        root.quotas.set("/secret/", max_keys=1)
        yield root


@pytest.fixture
def tab(browser, server):
    with console(browser, server.url) as tab:
        yield tab


def remains(page, private="secret"):
    """Whether the URL, the markup or a field has a text."""
    values = page.evaluate("[...document.querySelectorAll('input')].map((each) => each.value)")
    return any(private in text for text in (page.url, page.content(), *values))


def login_dialog(page):
    dialog = page.get_by_role("dialog", name="Log in")
    dialog.wait_for(timeout=2 * TIMEOUT_MS)  # a token may have to expire first
    return dialog


def test_logging_out_empties_every_page_and_the_url(tab):
    page = tab.open()
    for address, shown in (
        ("#/key//secret/pw", "hidden"),
        ("#/keys//secret/?find=secret", "hidden"),
        ("#/watch//secret/", "Waiting for changes"),
        ("#/leases", "/secret/"),
        ("#/cluster", "/secret/"),
        ("#/load", "127.0.0.1"),
        ("#/access", "/app/"),
    ):
        log_in(page)
        tab.open(address).locator("main").get_by_text(shown).first.wait_for()
        press(page, "Log out")
        login_dialog(page)
        assert not remains(page), address
        assert shown not in page.locator("main").text_content()


def test_going_back_or_reloading_shows_no_other_users_address(tab):
    page = tab.open("#/key//secret/pw")
    log_in(page)
    page.get_by_text("hidden").wait_for()
    tab.open("#/leases").get_by_role("link", name="/secret/pw").wait_for()
    press(page, "Log out")
    log_in(page, "ann")
    page.go_back()
    page.get_by_role("treeitem", name="/app/").wait_for()
    assert not remains(page)

    tab.open("#/key//app/diary").get_by_text("There is no such key").wait_for()
    reload(page)
    log_in(page, "ann")
    page.get_by_role("heading", name="/app/diary").wait_for()
    reload(page)
    log_in(page)
    page.get_by_role("heading", name="All keys").wait_for()
    assert not remains(page, "diary")


def test_a_deleted_users_page_empties_and_a_cancelled_login_leaves_a_button(tab, root):
    root.auth.add_user("brief", "pw")
    root.auth.grant_role("brief", "root")
    page = tab.open("#/leases")
    log_in(page, "brief")
    page.get_by_role("link", name="/secret/pw").wait_for()
    root.auth.delete_user("brief")
    dialog = login_dialog(page)
    assert not remains(page)
    press(dialog, "Cancel")
    assert not remains(page, "brief")
    press(page.get_by_role("banner"), "Log in")
    log_in(page)
    page.get_by_role("link", name="/secret/pw").wait_for()


@pytest.mark.parametrize("by_pykvctl", [False, True], ids=["member", "pykvctl-ui"])
def test_the_banner_names_a_full_prefix_only_to_a_user_who_may_read_it(browser, server, by_pykvctl):
    serving = local_console(server.endpoint) if by_pykvctl else nullcontext(server.url)
    with serving as url, console(browser, url) as tab:
        page = tab.open("#/access")
        findings = page.get_by_role("list", name="Findings", include_hidden=True)
        log_in(page)
        findings.get_by_text('the quota of "/secret/" is full').wait_for(state="attached")
        press(page, "Log out")
        login_dialog(page)
        assert not remains(page)
        findings.get_by_text("the quota of a prefix is full").wait_for(state="attached")
        with page.expect_response(
            lambda each: each.url.endswith("/doctor") and "authorization" in each.request.headers
        ) as verdict:
            log_in(page, "ann")
        assert "the quota of a prefix is full" in verdict.value.text()
        assert "secret" not in verdict.value.text()


def test_log_out_goes_when_auth_is_turned_off(tab, root):
    page = tab.open("#/key//secret/pw")
    log_in(page)
    page.get_by_text("hidden").wait_for()
    root.auth.disable()
    try:
        page.get_by_role("button", name="Log out").wait_for(state="detached")
        page.get_by_text("hidden").wait_for()
    finally:
        root.auth.enable()


def test_after_an_expired_token_the_same_user_goes_on_and_another_gets_nothing(browser, tmp_path):
    (tmp_path / "key").write_text("s" * 64)
    tokens = f"--auth-token=jwt,priv-key={tmp_path / 'key'},sign-method=HS256,ttl=20s"
    with (
        running(PYKVD, ["--bcrypt-cost=4", tokens]) as server,
        Client(server.endpoint, user="root", password="pw") as root,
        console(browser, server.url) as tab,
    ):
        add_users(root)
        watch = tab.open("#/watch//secret/")
        log_in(watch)
        watch.get_by_text("Waiting for changes").wait_for()
        editors = []
        for text in ("kept", "secret draft"):
            tab.new_window()
            log_in(tab.open("#/key//secret/pw"))
            editors.append(review_edit(tab, "/secret/pw", text))

        login_dialog(watch).get_by_text("The session has expired").wait_for()
        assert not remains(watch)
        root.put("/secret/meanwhile", "")
        log_in(watch)
        watch.get_by_role("link", name="/secret/meanwhile").wait_for()

        same, other = (each.page for each in editors)
        login_dialog(same)
        assert "secret" not in same.url + same.locator("body").inner_text()
        log_in(same)
        save(editors[0])
        assert same.url.endswith("#/key//secret/pw")

        log_in(other, "ann")
        other.get_by_role("treeitem", name="/app/").wait_for()
        assert not remains(other)
        assert root.get("/secret/pw").value == b"kept"
