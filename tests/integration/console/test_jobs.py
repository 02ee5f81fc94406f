"""The page of one queue lists all jobs, and its dialogs act only on what they have shown."""

import pickle
import re
from base64 import b64decode, b64encode
from itertools import count

import pytest

from pykvd import Client
from tests.harness import wait_until
from tests.integration.cluster.cluster import clustered
from tests.integration.console.browser import console, press
from tests.integration.console.editing import finish, losing_a_reply, repeat_after_a_lost_reply
from tests.integration.console.jobs import fail
from tests.integration.http.serving import call


def opened(page, place, action):
    """Press `action` in the row or the dead letter with the text `place`; returns the dialog."""
    press(page.locator("tr, .letter").filter(has_text=place), action)
    return page.get_by_role("dialog")


def refuse(dialog, action, text):
    press(dialog, action)
    dialog.get_by_text(text).wait_for()
    finish(dialog, "Close")


def test_cancel_leaves_a_job_that_has_got_a_new_value_or_has_failed(tab, client):
    queue = client.queue("changed")
    queue.put("shown", name="job")
    page = tab.open("#/queues/changed")
    dialog = opened(page, "shown", "Cancel")
    queue.put("unseen", name="job")
    refuse(dialog, "Cancel the job", "nothing was deleted")
    opened(page, "unseen", "Cancel")
    fail(queue)
    refuse(dialog, "Cancel the job", "nothing was deleted")
    assert [each.value for each in queue.failed()] == [b"unseen"]


@pytest.mark.parametrize(
    ("action", "confirmation", "refusal"),
    [("Retry", "Retry 1 job", "0 jobs put back"), ("Drop", "Drop the", "nothing was deleted")],
)
def test_a_dead_letter_that_has_changed_stays(tab, client, action, confirmation, refusal):
    queue = client.queue(f"again/{action}")
    fail(queue, "shown")
    dialog = opened(tab.open(f"#/queues/again/{action}"), "shown", action)
    (letter,) = queue.failed()
    stored = client.get(letter.key)
    client.put(letter.key, stored.value + b" and unseen")
    refuse(dialog, confirmation, refusal)
    assert [each.value for each in queue.failed()] == [b"shown and unseen"]


def test_every_list_has_pages(tab, client):
    queue = client.queue("paged")
    payloads = [f"job {number:02}" for number in range(45)]
    fail(queue, *payloads)
    queue.put_many(payloads)
    for number, payload in enumerate(payloads):
        queue.put(payload, delay=3600 + 60 * number)
    page = tab.open("#/queues/paged")
    for title in ("Waiting jobs", "Delayed jobs", "Dead letters"):
        part = page.locator(f"[data-key='{title}']")
        shown = part.locator("td.content, [aria-label=Payload]")
        seen = []
        for state in ("Page 1: 20 of 45", "Page 2: 20 of 45", "Page 3: 5 of 45"):
            if seen:
                press(part, "Next")
            part.get_by_text(state).wait_for()
            seen += shown.all_inner_texts()
        assert seen == payloads
        assert part.get_by_role("button", name="Next").is_disabled()
        press(part, "Previous")
        part.get_by_text("Page 2").wait_for()
    queue.clear()
    queue.put("the only one")
    page.get_by_role("cell", name="the only one").wait_for()


def test_the_pages_of_waiting_jobs_have_all_that_are_due_while_no_worker_runs(server, client):
    queue = client.queue("due")
    keys = [*queue.put_many(["due"] * 300, delay=0.01), queue.put("ready")]
    queue.put("later", delay=3600)
    wait_until(lambda: queue.counts().waiting == len(keys), "the jobs to be due")
    request = {"name": b64encode(b"due").decode(), "waiting_from": ""}
    listed = []
    while request["waiting_from"] is not None:
        page = call(server.endpoint, "/ui/queues/show", request).json["waiting"]
        listed += [b64decode(each["key"]) for each in page["jobs"]]
        request["waiting_from"] = page["next"]
    assert listed == sorted(keys)


def test_the_lists_stand_still_while_the_pointer_is_on_a_job(tab, client):
    queue = client.queue("pointed")
    queue.put_many(["first", "second"])
    page = tab.open("#/queues/pointed")
    cells = page.locator("td.content")
    cells.first.hover()
    queue.get()
    page.get_by_role("img", name="now waiting 1").wait_for()
    assert cells.all_inner_texts() == ["first", "second"]
    page.get_by_role("heading", name="pointed").hover()
    cells.nth(1).wait_for(state="detached")


def test_a_dead_letter_shows_its_time_and_escapes_its_payload_once(tab, client):
    queue = client.queue("payloads")
    fail(queue, pickle.dumps("x", protocol=4), "a" + "\u0436" * 2000)
    page = tab.open("#/queues/payloads")
    page.locator(".letter time").nth(1).wait_for()
    binary, text = page.get_by_label("Payload", exact=True).all_inner_texts()
    assert binary.startswith("\\x80\\x04")
    assert text == "a" + "\u0436" * 999


def test_a_job_is_cancelled_and_a_dead_letter_dropped_once_after_a_lost_reply(tab, client):
    queue = client.queue("lost")
    fail(queue, "failed")
    queue.put("waits")
    page = tab.open("#/queues/lost")
    for place, action in (("waits", "Cancel"), ("failed", "Drop")):
        dialog = opened(page, place, action)
        assert "earlier attempt" in repeat_after_a_lost_reply(dialog, f"{action} the", "cancel")
    assert not any(queue.counts())


def test_retry_all_names_what_is_in_doubt_and_leaves_later_failures(tab, client):
    queue = client.queue("doubt")
    fail(queue, "a", "b", "c")
    page = tab.open("#/queues/doubt")
    press(page, "Retry all")
    dialog = page.get_by_role("dialog")
    dialog.get_by_text("the 3 dead letters").wait_for()
    fail(queue, "later")
    with losing_a_reply(page, "queues/retry-*", skip=1):
        press(dialog, "Retry 3 jobs")
        dialog.get_by_text("Stopped after 1 of 3 jobs; 1 more may be written.").wait_for()
    refuse(dialog, "Retry 2 jobs", "2 jobs put back, and probably 1 more.")
    assert ([each.value for each in queue.failed()], queue.counts().waiting) == ([b"later"], 3)


def test_retry_all_runs_the_newest_letter_of_a_name_and_none_whose_handler_had_succeeded(
    tab, client
):
    queue = client.queue("kinds")
    queue.put("has run")
    queue.work(lambda _: {"no": "bytes"}, result_ttl=60, burst=True)
    # Release 0.16.0 has stored several dead letters for one name.
    for number, payload in enumerate(("older", "newest")):
        client.put(f"kinds#/failed/00000/{number:034}", f'{{"format":1,"name":"a"}}\n{payload}')
    page = tab.open("#/queues/kinds")
    press(page, "Retry all")
    dialog = page.get_by_role("dialog")
    press(dialog, "Retry 3 jobs")
    for text in ("1 job put back.", "the newest was put back", "retry them singly"):
        dialog.get_by_text(text).wait_for()
    finish(dialog, "Close")
    assert queue.get(timeout=30) == b"newest"
    finish(opened(page, "has run", "Retry"), "Retry 1 job")
    assert queue.get(timeout=30) == b"has run"
    assert not any(queue.counts())


def test_a_retry_that_a_quota_refuses_names_the_quota_in_view(browser, server, client):
    queue = client.queue("limited")
    fail(queue, "line\n" * 100)
    client.quotas.set("limited#/", max_keys=client.count("limited#/", prefix=True))
    with console(browser, server.url, viewport={"width": 800, "height": 300}) as tab:
        dialog = opened(tab.open("#/queues/limited"), "line", "Retry")
        press(dialog, "Retry 1 job")
        alert = dialog.get_by_role("alert")
        assert alert.inner_text().startswith('No room in the quota of "limited#/".')
        assert alert.bounding_box()["y"] >= dialog.bounding_box()["y"]


@pytest.mark.long
def test_hundreds_of_dead_letters_are_retried_once_each_through_a_leaders_crash(browser):
    payloads = [b"%03d" % number for number in range(300)]
    with clustered() as cluster:
        cluster.start()
        leader = cluster.leader()
        here = next(each for each in cluster if each is not leader)
        with Client(here.endpoint) as client, console(browser, here.url) as tab:
            queue = client.queue("crash")
            queue.put_many(payloads)
            fail(queue)
            page = tab.open("#/queues/crash")
            press(page, "Retry all")
            dialog = page.get_by_role("dialog")
            sent = count(1)

            def crash_at_the_hundredth(route):
                route.continue_()
                if next(sent) == 100:
                    leader.kill()

            page.route("**/queues/retry-*", crash_at_the_hundredth, times=100)
            press(dialog, "Retry 300 jobs")
            # These selectors are cheap. Polling by role would slow the page down.
            submit = page.locator("dialog [type=submit]")
            while True:
                page.locator("dialog :disabled[type=submit]").wait_for(state="detached", timeout=0)
                if not submit.count():
                    break
                submit.click()
            assert next(sent) > 100
            # The dialog stays open only if some jobs are in doubt, and then counts those too.
            for outcome in dialog.locator("fieldset p").all_inner_texts()[:1]:
                assert sum(map(int, re.findall(r"\d+", outcome))) == 300
            assert queue.failed() == []
            jobs = client.scan("crash#/job/", prefix=True)
            assert sorted(each.value for each in jobs) == payloads
