"""Chromium under a foreign name (DNS rebinding), and a console whose user loses access."""

import pytest

import pykvd
from tests.harness import PYKVD, free_port, running, wait_until
from tests.harness.ways import grpc_proxy
from tests.integration.console.browser import console

#: The outcomes of a page's requests to its own origin.
REQUESTS = """async () => {
  const status = async (path, options) => (await fetch(path, options)).status;
  const headers = { "User-Agent": "curl", "Accept-Language": "", "Sec-Fetch-Mode": "cors" };
  const deno = { "Accept-Language": "*", "Accept-Encoding": "gzip,br" };
  const socket = new WebSocket(`ws://${location.host}/v3/watch`);
  return Promise.all([
    new Promise((resolve) => (socket.onopen = socket.onerror = (event) => resolve(event.type))),
    status("/v3/kv/put", { method: "POST", body: `{"key": "${btoa(location.hostname)}"}` }),
    status("/v2/keys/", { headers, referrerPolicy: "no-referrer" }),
    status("/v2/keys/", { headers: deno }),
    status("/v2/keys/", { headers: { ...deno, Range: "bytes=0-" } }),
    ...["/v2/keys/", "/metrics", "/debug/vars", "/ui/"].map((path) => status(path)),
  ]);
}"""


@pytest.mark.parametrize("workers", [0, 1])
def test_a_browser_page_on_a_host_name_outside_the_host_whitelist_gets_421_from_the_api(
    browser, workers
):
    metrics = free_port()
    flags = ["--enable-v2", "--enable-ui", "--host-whitelist=*,listed.test", f"--workers={workers}"]
    with (
        running(PYKVD, [*flags, f"--listen-metrics-urls=http://127.0.0.1:{metrics}"]) as server,
        grpc_proxy(server.home, f"--endpoints={server.endpoint}") as proxy,
        browser.new_page() as page,
    ):
        port = server.endpoint.rpartition(":")[2]
        for host in ("127.0.0.1", "localhost", "listed.test"):
            page.goto(f"http://{host}:{port}/version")
            assert page.evaluate(REQUESTS) == ["open", *[200] * 8]
        assert page.goto(f"http://foreign.test:{port}/version").status == 421
        assert "--host-whitelist '*,foreign.test'" in page.content()
        assert page.evaluate(REQUESTS) == ["error", *[421] * 8]
        for other in (str(metrics), str(server.peer_port), proxy):
            url = f"http://foreign.test:{other.rpartition(':')[2]}/metrics"
            assert page.goto(url).status == 421
        # Other browsers let a page replace User-Agent.
        with browser.new_page(user_agent="Deno/2.8.0") as disguised:
            disguised.goto(f"http://foreign.test:{port}/version")
            assert disguised.evaluate(REQUESTS) == ["error", *[421] * 8]
        with pykvd.Client(server.endpoint) as client:
            assert client.get("listed.test")
            assert not client.get("foreign.test")
        server.stop()


@pytest.mark.in_ci("#/key/*")
@pytest.mark.parametrize(
    ("address", "refusal"),
    [("#/key/k", "The roles of ann do not allow"), ("#/watch/k", "Your roles do not let you read")],
)
def test_an_open_page_shows_the_denial_and_no_new_values_once_access_is_revoked(
    browser, address, refusal
):
    with (
        running(PYKVD, ["--bcrypt-cost=4"]) as server,
        pykvd.Client(server.endpoint, user="root", password="pw") as root,
        console(browser, server.url) as tab,
    ):

        def follows(value):
            def is_shown():
                root.put("k", value)
                return page.get_by_text(value).count() > 0

            wait_until(is_shown, "the page to follow the key", pause=0.1)

        for name in ("root", "ann"):
            root.auth.add_user(name, "pw")
            root.auth.add_role(name)
            root.auth.grant_role(name, name)
        root.auth.grant_permission("ann", "read", "k", prefix=True)
        page = tab.open(address)
        follows("first value")
        follows("second value")
        root.auth.enable()
        dialog = page.get_by_role("dialog")
        dialog.get_by_label("Name").fill("ann")
        dialog.get_by_label("Password").fill("pw")
        dialog.get_by_role("button", name="Log in").click()
        follows("third value")
        # Reads that an event has caused are still on their way when the role goes.
        held = []
        page.route("**/timeline/times", lambda route: held.append(route))  # noqa: PLW0108
        follows("fourth value")
        if address == "#/key/k":
            wait_until(lambda: page.title() and held, "the page to ask for the time of the write")
        root.auth.revoke_role("ann", "ann")
        page.unroute("**/timeline/times")  # lets the held requests go
        root.put("k", "new secret")
        page.locator("main").get_by_text(refusal).first.wait_for()
        assert "new secret" not in page.content()
