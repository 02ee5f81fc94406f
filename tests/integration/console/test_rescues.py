"""The two rescues work to their end: a deleted folder, and a full cluster."""

from contextlib import suppress

import pytest

from pykvd import Client
from pykvd.client.errors import NoSpace
from tests.harness import wait_until
from tests.integration.cluster.cluster import clustered
from tests.integration.console.browser import console, press


def test_one_deletion_comes_back_whole_and_without_what_was_deleted_before(tab, client):
    wanted = {f"/lost/{number:03}": "x" for number in range(550)}
    wanted |= {f"/lost/big{number}": "y" * 100_000 for number in range(25)}
    client.put_many(wanted | {"/lost/obsolete": "", "/lost/taken": "old"})
    client.delete("/lost/obsolete")
    alive, ended = client.lease(600), client.lease(600)
    client.put("/lost/ended", "", lease=ended)
    before = client.put("/lost/alive", "", lease=alive).revision
    client.delete("/lost/", prefix=True)
    ended.revoke()

    page = tab.open("#/keys//lost/?tab=deleted")
    page.get_by_text("1\u2013200 of 578 keys").wait_for()
    press(page, "Next")
    page.get_by_text("201\u2013400 of 578 keys").wait_for()
    client.put("/lost/taken", "new")
    press(page, "Restore this deletion")
    dialog = page.get_by_role("dialog")
    press(dialog, "Restore 578 keys")
    dialog.get_by_text("576 keys restored").wait_for()
    assert "keep its value: /lost/taken." in dialog.inner_text()
    assert "anyway: /lost/ended." in dialog.inner_text()
    press(dialog, "Close")
    found = {each.key.decode(): each.value.decode() for each in client.scan("/lost/", prefix=True)}
    assert found == wanted | {"/lost/taken": "new", "/lost/alive": ""}
    assert client.get("/lost/alive").lease == alive.id

    client.put("/lost/added", "")
    tab.open(f"#/keys//lost/?tab=changes&from={before}")
    page.get_by_text("3 keys of 579 differ").wait_for()


@pytest.mark.long
def test_a_full_cluster_of_three_writes_again_after_the_steps_on_the_page(browser):
    # The members would otherwise lift their alarms before the test presses the third button.
    with clustered(flags=[f"--quota-backend-bytes={2 << 20}", "--auto-disarm=false"]) as cluster:
        cluster.start()
        with Client(cluster["n1"].endpoint) as client, console(browser, cluster["n1"].url) as tab:

            def is_full():
                with suppress(NoSpace):
                    client.put("big", b"x" * 50_000)
                return all(each.status().dbSize > 0.9 * (2 << 20) for each in cluster) and (
                    client.maintenance.alarms()
                )

            wait_until(is_full, "all members to be full")
            page = tab.open("#/cluster")
            box, dialog = page.locator(".alarm"), page.get_by_role("dialog")

            def defragment(name):
                press(box, f"2. Defragment {name}")
                press(dialog, "Defragment")
                page.get_by_text(f"{name} is defragmented").wait_for()
                assert cluster[name].status().dbSize < 1 << 20

            press(box, "1. Compact")
            dialog.get_by_label("Keep").select_option("only the current values")
            press(dialog, "Compact")
            page.get_by_text("is gone").wait_for()
            defragment("n1")
            box.get_by_text("pykvctl defrag --cluster").wait_for()
            press(box, "3. Clear the alarm")
            dialog.get_by_text("n2 and n3 are still full").wait_for()
            press(dialog, "Cancel")
            for name in ("n2", "n3"):
                box.get_by_role("listitem").filter(has_text=name).get_by_role("link").click()
                defragment(name)
            press(box, "3. Clear the alarm")
            box.wait_for(state="detached")
            for member in cluster:
                with Client(member.endpoint) as own:
                    own.put("big", b"x" * 50_000)
