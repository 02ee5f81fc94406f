"""What can be done to a member from its console."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING

import pytest

from tests.harness import PYKVD, free_port
from tests.integration.cluster.cluster import clustered
from tests.integration.console.browser import console, reload

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from playwright.sync_api import Browser, Page

    from tests.integration.console.browser import Console

pytestmark = pytest.mark.long


def test_the_console_downloads_a_snapshot_that_pykvctl_can_read(
    tab: Console, tmp_path: Path
) -> None:
    # The window in which a file is picked is out of reach here; without it the browser downloads.
    tab.page.add_init_script("delete window.showSaveFilePicker")
    page = tab.open("#/cluster")
    reload(page)
    page.get_by_role("button", name="Take a snapshot").click()
    with page.expect_download() as download:
        page.get_by_role("button", name="Save to a file").click()
    path = tmp_path / "snapshot.db"
    download.value.save_as(path)
    command = [sys.executable, "-m", "pykvctl", "snapshot", "status", str(path), "-w", "json"]
    told = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    assert '"hash"' in told
    assert "stale" not in page.get_by_text("The snapshot's size is").inner_text()


def test_downloading_a_snapshot_from_a_leaderless_member_warns_that_it_may_be_stale(
    browser: Browser,
) -> None:
    with clustered() as cluster, console(browser, cluster["n1"].url) as tab:
        cluster.start()
        tab.page.add_init_script("delete window.showSaveFilePicker")
        page = tab.open("#/cluster")
        reload(page)
        page.get_by_role("button", name="Take a snapshot").click()
        cluster["n2"].kill()
        cluster["n3"].kill()
        with page.expect_download():
            page.get_by_role("button", name="Save to a file").click()
        page.get_by_text("It may be stale").wait_for()


@contextmanager
def started(shown: str, home: Path) -> Iterator[None]:
    """The member that the page tells how to start."""
    client = f"http://127.0.0.1:{free_port()}"
    words = shlex.split(shown.replace("NAME", "new").replace("\\\n", " "))[1:]
    words += ["--data-dir", str(home), "--listen-client-urls", client]
    command = [*PYKVD.command, *words, "--advertise-client-urls", client]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.kill()


def add(page: Page, peer: str) -> str:
    """Add a member; returns the command that the page shows for it."""
    page.get_by_role("button", name="Add a member").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Peer URL").fill(peer)
    dialog.get_by_role("button", name="Add", exact=True).click()
    shown: str = dialog.locator("pre").inner_text()
    dialog.get_by_role("button", name="Close").click()
    return shown


def test_the_cluster_page_can_remove_add_and_promote_members(
    browser: Browser, tmp_path: Path
) -> None:
    peer = f"http://127.0.0.1:{free_port()}"
    with clustered(("n1",)) as cluster:
        cluster.start()
        (here,) = cluster
        with console(browser, here.url) as tab:
            page = tab.open("#/cluster")
            card = page.locator(".card", has_text=peer)
            page.get_by_text("The plots cover only n1").wait_for()
            command = add(page, peer)
            card.get_by_text("not responding").wait_for()
            assert sorted(re.split(r"[\s,]", card.locator("pre").inner_text())) == sorted(
                re.split(r"[\s,]", command)
            )
            card.get_by_role("button", name="Remove").click()
            page.get_by_role("dialog").get_by_role("button", name="Remove").click()
            card.wait_for(state="detached")
            with started(add(page, peer), tmp_path):
                card.get_by_text("learner (non-voting)").wait_for()
                card.get_by_text("0 entries", exact=True).wait_for()
                card.get_by_role("button", name="Promote").click()
                page.get_by_role("button", name="Promote", exact=True).click()
                page.get_by_text("is now a voter").wait_for()
                card.get_by_text("follower").wait_for()


def test_repeated_defrag_clicks_do_not_make_the_cluster_page_poll_more_often(
    browser: Browser, server
) -> None:
    with console(browser, server.url) as tab:
        tab.page.clock.install()
        page = tab.open("#/cluster")
        for _ in range(3):
            page.get_by_role("button", name="Defragment").click()
            with page.expect_response("**/overview/log"):
                page.get_by_role("dialog").get_by_role("button", name="Defragment").click()
            page.get_by_role("dialog").wait_for(state="detached")
        # Calls are counted and never answered, so each polling loop makes one.
        page.evaluate("() => { calls = []; fetch = (url) => new Promise(() => calls.push(url)) }")
        page.clock.run_for(3500)
        assert page.evaluate("calls.filter((url) => /overview.members/.test(url)).length") <= 1
