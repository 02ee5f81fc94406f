"""Pages of other origins in a real browser, and the console behind a proxy."""

import pytest

from pykvd import Client
from tests.harness import PYKVD, running
from tests.integration.console.browser import console
from tests.integration.console.routes import plain_nginx

#: Tries to read, watch and write at `url`; tells whether the first two have worked.
ATTEMPTS = """async (url) => {
  const worked = (attempt) => attempt.then(() => true, () => false);
  const post = (path, key, more) =>
    fetch(url + path, { method: "POST", body: JSON.stringify({ key: btoa(key) }), ...more });
  const socket = new WebSocket(`${url.replace("http", "ws")}/v3/watch`);
  const watches = new Promise((open, fail) => ([socket.onopen, socket.onerror] = [open, fail]));
  const reads = [post("/v3/kv/range", "k"), fetch(`${url}/v2/keys/`), watches].map(worked);
  await worked(post("/v3/kv/put", "by fetch", { mode: "no-cors" }));
  await worked(fetch(`${url}/v2/keys/put?value=1`, { method: "PUT" }));
  return Promise.all(reads);
}"""
FORM = """<form method="post" enctype="{kind}" action="{action}">
<input name='{name}' value='{value}'><button>Send</button></form>"""
#: A plain-text form sends `name=value`, which here is JSON with the key "form".
V3_FORM = {"kind": "text/plain", "name": '{"key":"Zm9ybQ=', "value": '"}'}
V2_FORM = {"kind": "application/x-www-form-urlencoded", "name": "value", "value": "1"}


@pytest.mark.parametrize("is_allowed", [False, True], ids=["default", "cors"])
def test_a_page_of_another_origin_reads_and_writes_only_with_cors(browser, is_allowed):
    with (
        running(PYKVD, ["--enable-v2", *["--cors=*"] * is_allowed]) as server,
        Client(server.endpoint) as client,
        browser.new_page() as page,
    ):
        # The peer port is another origin, and has pages without a Content-Security-Policy.
        foreign = f"http://127.0.0.1:{server.peer_port}/version"
        page.goto(foreign)
        assert page.evaluate(ATTEMPTS, server.url) == [is_allowed] * 3
        for path, form in (("/v3/kv/put", V3_FORM), ("/v2/keys/posts", V2_FORM)):
            page.goto(foreign)
            page.set_content(FORM.format(action=server.url + path, **form))
            with page.expect_navigation() as navigation:
                page.get_by_role("button").click()
            assert (navigation.value.status == 403) != is_allowed
        assert [bool(client.get(key)) for key in ("by fetch", "form")] == [is_allowed] * 2
        v2_keys = page.goto(f"{server.url}/v2/keys/").json()["node"].get("nodes", [])
        assert len(v2_keys) == 2 * is_allowed


def test_behind_a_proxy_that_changes_the_host_the_console_names_both_remedies(browser, server):
    with plain_nginx(server, host="$proxy_host") as url, console(browser, url) as tab:
        refusal = tab.open().get_by_text(f"--cors {url}").first
        assert "proxy_set_header Host $http_host;" in refusal.inner_text()
