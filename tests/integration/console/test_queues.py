"""The page Queues shows what the library sees, and acts with the rights of its user."""

import json
import os
import socket
from base64 import b64encode
from datetime import datetime, timedelta
from threading import Event, Thread

import pytest

from pykvd import Client
from tests.harness import ETCD, PYKVD, running
from tests.integration.console.browser import CUT_OFF, console, log_in, press
from tests.integration.console.editing import finish
from tests.integration.console.jobs import fail
from tests.integration.console.local_console import local_console
from tests.integration.http.serving import Connection, call

MARKUP = "<img src=x onerror=alert(1)>"
PROCESS = f"{socket.gethostname()} pid {os.getpid()}"


def counts(card):
    terms, values = (card.locator(tag).all_inner_texts() for tag in ("dt", "dd"))
    return dict(zip(terms, values, strict=True))


def test_the_list_shows_the_counts_of_each_queue_and_plots_its_length(tab, client):
    queue = client.queue("list/mail")
    fail(queue, "broken")
    queue.put_many(["a", "b", "c"])
    queue.put("later", delay=600)
    client.priority_queue("list/reports").put("d", 3)
    with queue.claim():
        page = tab.open("#/queues?prefix=list/")
        card = page.get_by_role("region", name="list/mail")
        card.wait_for()
        assert page.locator(".queue > h3").all_inner_texts() == ["list/mail", "list/reports"]
        shown = counts(card)
        assert shown.pop("Oldest ready job").endswith(("s", "min"))
        assert shown == {
            "Waiting": "2",
            "Running": "1",
            "Delayed": "1",
            "Failed": "1",
            "Workers": "1",
        }
        queue.put_many(["e"] * 5)
        drawing = card.get_by_role("img", name="now waiting 7")
        assert "L" in drawing.locator("path").get_attribute("d")


def test_a_queue_shows_workers_jobs_and_tracebacks_as_text_also_on_a_phone(browser, server, client):
    queue = client.queue("shown")
    fail(queue, MARKUP, name="<b>name")
    queue.put_many(["running", f"{MARKUP} waits", b"\xff" * 5000])
    with queue.claim(), console(browser, server.url, viewport={"width": 360, "height": 700}) as tab:
        page = tab.open("#/queues?prefix=shown")
        page.get_by_role("link", name="shown").click()
        page.get_by_role("region", name=f"Jobs of {PROCESS}").get_by_text("running").wait_for()
        page.get_by_role("region", name="Waiting jobs").get_by_text(f"{MARKUP} waits").wait_for()
        letter = page.get_by_role("region", name="<b>name")
        traceback = letter.get_by_label("Traceback").inner_text()
        assert "\n    raise ValueError(job.value.decode())\n" in traceback
        assert traceback.endswith(f"ValueError: {MARKUP}")
        assert letter.get_by_label("Payload").inner_text() == MARKUP
        assert page.locator("main img, main b").count() == 0
        assert page.evaluate(CUT_OFF) == []


def retry_and_cancel(tab, client):
    queue = client.queue("acted")
    for payload in ("first", "second", "third", "dropped"):
        fail(queue, payload, name=payload)
    queue.put("unwanted")
    page = tab.open("#/queues/acted")
    dialog = page.get_by_role("dialog")
    press(page.get_by_role("row").filter(has_text="unwanted"), "Cancel")
    assert dialog.get_by_label("Payload").inner_text() == "unwanted"
    finish(dialog, "Cancel the job")
    press(page.get_by_role("region", name="first"), "Retry")
    finish(dialog, "Retry 1 job")
    press(page.get_by_role("region", name="dropped"), "Drop")
    finish(dialog, "Drop the dead letter")

    press(page, "Retry all")
    dialog.get_by_text("the 2 dead letters that the queue has now").wait_for()
    second, _ = queue.failed()
    queue.put("newer", name="second")
    press(dialog, "Retry 2 jobs")
    dialog.get_by_text("1 job put back").wait_for()
    assert dialog.locator("pre").inner_text() == second.key.decode()
    press(dialog, "Close")

    press(page.get_by_role("row").filter(has_text="first"), "Cancel")
    assert sorted(queue.get(timeout=30) for _ in range(3)) == [b"first", b"newer", b"third"]
    press(dialog, "Cancel the job")
    dialog.get_by_text("nothing was deleted").wait_for()
    press(dialog, "Close")


def test_jobs_are_retried_and_cancelled_after_a_review(tab, client):
    retry_and_cancel(tab, client)


def test_a_delayed_job_is_listed_and_cancelled(tab, client):
    queue = client.queue("postponed")
    queue.put("unwanted", delay=3600)
    queue.put("wanted later", delay=86_400)
    page = tab.open("#/queues/postponed")
    row = page.get_by_role("region", name="Delayed jobs").get_by_role("row").filter(has_text="unw")
    assert row.locator("[data-label='Due in']").inner_text().endswith(" min")
    press(row, "Cancel")
    finish(page.get_by_role("dialog"), "Cancel the job")
    row.wait_for(state="detached")
    assert [each.value for each in client.range("postponed#/job/", prefix=True)] == [
        b"wanted later"
    ]


def test_the_list_gains_new_queues_and_loses_empty_ones(tab, client):
    client.queue("changing/a").put("")
    client.queue("changing/b").put("")
    page = tab.open("#/queues?prefix=changing/")
    page.get_by_role("region", name="changing/a").wait_for()
    client.queue("changing/c").put("")
    client.queue("changing/a").clear()
    page.get_by_role("region", name="changing/c").wait_for()
    page.get_by_role("region", name="changing/a").wait_for(state="detached")
    assert page.locator(".queue > h3").all_inner_texts() == ["changing/b", "changing/c"]


@pytest.mark.etcd
def test_pykvctl_ui_retries_and_cancels_jobs_in_a_real_etcd(browser):
    with (
        running(ETCD) as etcd,
        Client(etcd.endpoint) as client,
        local_console(etcd.endpoint) as url,
        console(browser, url) as tab,
    ):
        retry_and_cancel(tab, client)


def test_schedules_show_their_last_and_next_run(tab, client):
    def broken(*_):
        raise ValueError(MARKUP)

    stop = Event()
    threads = [
        Thread(
            target=client.schedule,
            args=(name, timedelta(days=1), job),
            kwargs={"stop": stop, "store_messages": True},
        )
        for name, job in (("plans/good", lambda *_: None), ("plans/bad", broken))
    ]
    for thread in threads:
        thread.start()
    try:
        page = tab.open("#/queues?prefix=plans/")
        good, bad = (page.get_by_role("row").filter(has_text=name) for name in ("good", "bad"))
        good.get_by_text(f"on {PROCESS}").wait_for()
        good.locator("[data-label='Next run'] time").wait_for()
        bad.get_by_text(f"Attempt 1: ValueError: {MARKUP}").wait_for()
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def test_queues_in_trouble_come_first_and_stay_in_their_places(tab, client):
    for number in range(30):
        client.queue(f"ranked/{number:02}").put("later", delay=3600)
    client.queue("ranked/28").put_many(["waits"] * 50)
    fail(client.queue("ranked/29"), "broken")
    client.queue("ranked/27").put_many(["runs", "waits"])
    with client.queue("ranked/27").claim():
        page = tab.open("#/queues?prefix=ranked/")
        titles = page.locator(".queue > h3")
        titles.first.wait_for()
        assert titles.all_inner_texts()[:3] == ["ranked/28", "ranked/29", "ranked/00"]
        troubles = page.locator(".troubled .troubles")
        assert troubles.all_inner_texts() == ["has no worker", "has dead letters"]
        client.queue("ranked/01").put_many(["waits"] * 100)
        troubles.nth(2).wait_for()
        assert titles.all_inner_texts()[:3] == ["ranked/28", "ranked/29", "ranked/00"]
        axis = page.get_by_role("region", name="ranked/00").locator("text.axis")
        assert axis.all_text_contents()[:2] == ["0", "1"]


def store_schedule(client, name, *, success, attempt=None):
    """Write a schedule for Tuesdays with the time of its last `success`, and of a second try."""
    common = {"format": 1, "expression": "0 9 * * 2", "zone": "Europe/Berlin"}
    run = {"host": "h", "pid": 1, "seconds": 1.0, "error": None}
    run |= {"period": success, "started": success}
    record = {"period": success, "run": run, "next_run": "2030-01-08T09:00:00+01:00"}
    client.put(f"{name}/last-run", json.dumps(common | record))
    if attempt:
        run |= {"period": attempt, "started": attempt}
        fields = {"run": run, "previous": run | {"error": "first error"}, "count": 2, "pause": 1}
        fields |= {"retry_at": attempt, "period_end": record["next_run"]}
        client.put(f"{name}/last-attempt", json.dumps(common | fields))
        client.put(f"{name}/lock/1", "", lease=client.lease(600))


def test_a_schedules_days_are_those_of_the_calendar_under_a_moved_clock(browser, server, client):
    friday = "2030-01-04T20:00:00+01:00"
    store_schedule(client, "moved/idle", success=friday)
    store_schedule(client, "moved/busy", success=friday, attempt="2030-01-06T12:00:00+01:00")
    sunday = datetime.fromisoformat("2030-01-06T13:00:00+01:00").timestamp()

    def move_clock(route):
        route.fulfill(json=route.fetch().json() | {"now_ns": str(int(sunday) * 10**9)})

    with console(browser, server.url, timezone_id="Europe/Berlin") as tab:
        tab.page.route("**/timeline/times", move_clock)
        page = tab.open("#/queues?prefix=moved/")
        idle, busy = (page.get_by_role("row").filter(has_text=name) for name in ("idle", "busy"))
        for row in (idle, busy):
            upcoming = row.locator("[data-label='Next run']")
            upcoming.get_by_text("in 2 days").wait_for()
            assert upcoming.inner_text().startswith("8 Jan 2030, 09:00:00 CET")
            row.get_by_text("2 days ago").wait_for()
        for text in ("Attempt 1: first error", "Attempt 2 is running", "Last success: 4 Jan 2030"):
            assert text in busy.inner_text()
        page.unroute_all(behavior="wait")


def test_a_user_sees_and_changes_only_the_queues_that_its_roles_allow(browser):
    with (
        running(PYKVD, ["--bcrypt-cost=4"]) as server,
        Client(server.endpoint, user="root", password="pw") as root,
        console(browser, server.url) as tab,
    ):
        keys = {name: root.queue(name).put("payload") for name in ("own/q", "read/q", "secret")}
        for name in ("root", "ann"):
            root.auth.add_user(name, "pw")
            root.auth.add_role(name)
            root.auth.grant_role(name, name)
        root.auth.grant_permission("ann", "readwrite", "own/", prefix=True)
        root.auth.grant_permission("ann", "read", "read/", prefix=True)
        root.auth.enable()
        page = tab.open("#/queues")
        log_in(page, "ann")
        page.get_by_text("Only the queues that your roles let you read").wait_for()
        assert page.locator(".queue > h3").all_inner_texts() == ["own/q", "read/q"]
        tab.open("#/queues/secret").get_by_text("The roles of ann do not allow").wait_for()
        tab.open("#/queues/read/q").get_by_role("cell", name="payload", exact=True).wait_for()
        assert page.get_by_role("button", name="Cancel").count() == 0

        # The server enforces this, whatever the page offers.
        job = root.get(keys["read/q"])
        request = {
            "name": b64encode(b"read/q").decode(),
            "job_id": b64encode(job.key.removeprefix(b"read/q#/job/")).decode(),
            "revision": str(job.mod_revision),
        }
        token = call(server.endpoint, "/v3/auth/authenticate", {"name": "ann", "password": "pw"})
        for headers, status in (({"Authorization": token.json["token"]}, 403), ({}, 400)):
            url = f"{server.url}/ui/queues/cancel"
            assert tab.context.request.post(url, data=request, headers=headers).status == status
        assert root.queue("read/q").counts().waiting == 1

        tab.open("#/queues/own/q").get_by_role("button", name="Cancel").click()
        finish(page.get_by_role("dialog"), "Cancel the job")
        assert root.queue("own/q").counts().waiting == 0


@pytest.mark.parametrize(
    ("method", "body"),
    [
        ("show", {}),
        ("show", []),
        ("show", {"name": "no base64"}),
        ("show", {"name": 1}),
        ("show", {"name": "cXFx" * 2000}),
        ("show", {"name": ["cQ=="]}),
        ("queues", {"names": "cQ=="}),
        ("search-queues", {"prefix": "", "since": "-1"}),
        ("cancel", {"name": "cQ==", "job_id": "b3RoZXI="}),
        ("retry", {"name": "cQ==", "key": "b3RoZXI=", "revision": "-1"}),
    ],
)
def test_a_malformed_request_is_refused(server, method, body):
    answer = call(server.endpoint, f"/ui/queues/{method}", body)
    assert (answer.status, answer.json["code"]) == (400, 3)


@pytest.mark.parametrize(
    "body", [b"[" * 200_000, b'{"names": [%b[]]}' % (b"[]," * 200_000)], ids=["deep", "wide"]
)
def test_a_request_has_the_limits_of_the_gateway(server, body):
    with Connection(server.endpoint) as connection:
        answer = connection.request("POST", "/ui/queues/queues", body)
    assert answer.status == 400
    assert "objects and lists" in answer.json["message"]
