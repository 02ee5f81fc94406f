"""The quotas of prefixes on the cluster's page."""

import pytest

from pykvd import Client
from tests.harness import PYKVD, running
from tests.integration.console.browser import console
from tests.integration.pykvctl.runner import run_cli

pytestmark = pytest.mark.long


def test_a_quota_can_be_set_edited_and_deleted_on_the_cluster_page(browser):
    with (
        running(PYKVD) as server,
        Client(server.endpoint) as client,
        console(browser, server.url) as tab,
    ):
        client.put("/a/1", "v")
        page = tab.open("#/cluster")
        dialog = page.get_by_role("dialog")
        page.get_by_role("button", name="Set a quota").click()
        dialog.get_by_label("Prefix").fill("/a/")
        dialog.get_by_label("Maximum size").fill("8.3")  # 8.3 * 1e6 is not exact
        dialog.get_by_role("button", name="Save").click()
        page.get_by_text("5 bytes of 8.3 MB").wait_for()
        assert b"of 8.3 MB" in run_cli(["--endpoints", server.url, "quota", "list"], {})[0]
        page.get_by_role("button", name="Edit the quota of /a/").click()
        dialog.get_by_label("Maximum keys").fill("10")
        dialog.get_by_label("Only warn").check()
        dialog.get_by_role("button", name="Save").click()
        page.get_by_text("warns only").wait_for()
        assert [each[:4] for each in client.quotas.list()] == [(b"/a/", 8_300_000, 10, True)]
        page.get_by_role("button", name="Delete the quota of /a/").click()
        dialog.get_by_role("button", name="Delete").click()
        page.get_by_text("No prefix has a quota").wait_for()
        assert client.quotas.list() == []


def test_a_write_refused_by_a_prefix_quota_shows_which_prefix_is_full(browser):
    with (
        running(PYKVD) as server,
        Client(server.endpoint) as client,
        console(browser, server.url) as tab,
    ):
        client.put("/a/1", "v")
        client.quotas.set("/", max_keys=100)
        client.quotas.set("/a/", max_keys=1)
        page = tab.open("#/keys//a/")
        dialog = page.get_by_role("dialog")
        page.get_by_role("button", name="New key").click()
        dialog.get_by_role("textbox", name="Key").fill("/a/2")
        dialog.get_by_role("button", name="Review").click()
        dialog.get_by_role("button", name="Save").click()
        dialog.get_by_text('No room in the quota of "/a/".').wait_for()
