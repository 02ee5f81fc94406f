"""Everyday work in the console through nginx, and with TLS."""

from contextlib import ExitStack, contextmanager

import pytest

from pykvd import Client
from pykvd.client import TLS
from tests.harness import PYKVD, running
from tests.harness.certificates import CertificateAuthority
from tests.harness.server import SecureServer
from tests.integration.console.browser import console, log_in, press
from tests.integration.console.editing import finish, review_edit, save
from tests.integration.console.local_console import local_console
from tests.integration.console.routes import plain_nginx

WEBSOCKETS = (
    "proxy_http_version 1.1;",
    "proxy_set_header Upgrade $http_upgrade;",
    "proxy_set_header Connection $http_connection;",
)


@contextmanager
def site(route, folder):
    """A new server's console by this route, and a client that will be root."""
    authority = CertificateAuthority(folder)
    pair = authority.issue("server")
    flags = ["--bcrypt-cost=4"]
    with ExitStack() as stack:
        if route.startswith("nginx"):
            server = stack.enter_context(running(PYKVD, flags))
            secure = route == "nginx-tls"
            front = plain_nginx(server, *WEBSOCKETS * secure, tls=pair if secure else None)
            url, tls = stack.enter_context(front), None
        else:
            flags += [f"--cert-file={pair.cert}", f"--key-file={pair.key}"]
            server = SecureServer(PYKVD, folder, flags)
            stack.callback(server.kill)
            server.start()
            url, tls = server.url, TLS(ca=authority.file)
            if route == "pykvctl-ui-tls":
                url = stack.enter_context(local_console(url, f"--cacert={authority.file}"))
        yield url, stack.enter_context(Client(server.url, tls=tls, user="root", password="pw"))


@pytest.mark.parametrize("route", ["nginx", "nginx-tls", "member-tls", "pykvctl-ui-tls"])
def test_logging_in_editing_watching_rescuing_and_queues_work(browser, tmp_path, route):
    with (
        site(route, tmp_path) as (url, root),
        console(browser, url, ignore_https_errors=True) as tab,
    ):
        root.auth.add_user("root", "pw")
        root.auth.grant_role("root", "root")
        root.auth.enable()
        root.put_many({"/app/a": "old", "/app/b": ""})
        root.queue("mail").put("payload")
        tab.page.add_init_script("delete window.showSaveFilePicker")
        page = tab.open("#/watch//app/")
        log_in(page)
        page.get_by_text("Waiting for changes").wait_for()
        save(review_edit(tab, "/app/a", "new"))
        root.delete("/app/", prefix=True)
        tab.open("#/watch//app/").get_by_text("3 changes seen").wait_for()

        dialog = page.get_by_role("dialog")
        press(tab.open("#/keys//app/?tab=deleted"), "Restore this deletion")
        finish(dialog, "Restore 2 keys")
        assert root.get("/app/a").value == b"new"

        press(tab.open("#/queues/mail"), "Cancel")
        finish(dialog, "Cancel the job")
        assert root.queue("mail").counts().waiting == 0

        press(tab.open("#/cluster"), "Take a snapshot")
        with page.expect_download():
            finish(dialog, "Save to a file")
