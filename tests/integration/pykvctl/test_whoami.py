"""`whoami` shows a shell's cluster and user, and a PYKVD_URL that does not count gets a warning."""

import json
from base64 import urlsafe_b64encode

import pytest

import pykvd
from tests.harness import free_port
from tests.harness.certificates import CertificateAuthority
from tests.integration.pykvctl.runner import run_cli

PATIENT = "--command-timeout=60s", "--dial-timeout=60s"


def whoami(*flags, **environ):
    out, err, status = run_cli(["whoami", *flags], environ)
    assert b"secret" not in out + err
    return dict(line.split("\t") for line in out.decode().splitlines()), status


def test_it_shows_the_user_of_a_url_with_its_roles_and_the_cluster(guarded):
    shown, status = whoami(
        *PATIENT, PYKVD_URL=f"pykvd://ann:secret@{guarded.endpoint}?namespace=/a/"
    )
    listing = ["member", "list", "-wjson", f"--endpoints={guarded.endpoint}", "--user=root:r"]
    listed = json.loads(run_cli([*listing, *PATIENT], {})[0])
    assert status == 0
    assert shown == {
        "endpoints": guarded.endpoint,
        "endpoints from": "PYKVD_URL",
        "namespace": "/a/",
        "user": "ann",
        "user from": "PYKVD_URL",
        "auth": "on",
        "roles": "web",
        "cluster": f"{listed['header']['cluster_id']:x}",
        "members": listed["members"][0]["name"],
    }


def test_it_needs_no_user_while_auth_is_off(server):
    out, _, status = run_cli(["whoami", *PATIENT, "-wjson", f"--endpoints={server.endpoint}"], {})
    shown = json.loads(out)
    assert (status, shown["auth"], shown["endpoints"]) == (0, "off", [server.endpoint])
    assert (shown["user"], shown["endpoints_from"]) == ("", "--endpoints")


@pytest.mark.parametrize("flags", [[], ["--user=ann:wrong"], ["--auth-jwt-token=secret.1"]])
def test_the_status_is_not_0_without_a_valid_user(guarded, flags):
    shown, status = whoami(*PATIENT, *flags, ETCDCTL_ENDPOINTS=guarded.endpoint)
    assert status != 0
    assert (shown["endpoints"], shown["endpoints from"]) == (guarded.endpoint, "ETCDCTL_ENDPOINTS")
    assert "roles" not in shown


def test_the_user_and_its_source_appear_without_an_answer(tmp_path):
    CertificateAuthority(tmp_path).issue("cat")
    files = {"ETCDCTL_CERT": str(tmp_path / "cat.crt"), "ETCDCTL_KEY": str(tmp_path / "cat.key")}
    token = f"e30.{urlsafe_b64encode(json.dumps({'username': 'joe'}).encode()).decode()}.secret"
    dead = f"127.0.0.1:{free_port()}"
    with_ann = f"pykvd://ann:secret@{dead}"
    for flags, environ, wanted in (
        ([], {"PYKVD_URL": f"pykvd://{dead}", **files}, ("cat", "ETCDCTL_CERT")),
        ([], {"PYKVD_URL": with_ann, "ETCDCTL_USER": "bob:secret"}, ("bob", "ETCDCTL_USER")),
        ([f"--url={with_ann}"], {"ETCDCTL_USER": "bob:secret"}, ("ann", "--url")),
        (["--user=bob", "--password=secret"], {"PYKVD_URL": with_ann}, ("bob", "--user")),
        ([f"--auth-jwt-token={token}"], {"PYKVD_URL": with_ann}, ("joe", "--auth-jwt-token")),
        (["--cert=missing", "--key=missing"], {"PYKVD_URL": f"pykvd://{dead}"}, ("-", "-")),
    ):
        shown, status = whoami("--command-timeout=20ms", "--dial-timeout=20ms", *flags, **environ)
        assert status != 0
        assert (shown["endpoints"], shown["user"], shown["user from"]) == (dead, *wanted)


@pytest.mark.parametrize(
    ("url", "is_other"),
    [
        ("pykvd://ann:secret@127.0.0.2:{port}?namespace=/a/", True),
        ("file:app.pykvd", True),
        ("pykvd://127.0.0.1:{port}?namespace=/a/", False),
        ("pykvd://127.0.0.2, LOCALHOST:{port}", False),
        ("", False),
    ],
)
def test_an_overruled_url_gets_a_warning_only_if_it_names_other_servers(server, url, is_other):
    environ = {"ETCDCTL_ENDPOINTS": server.url, "PYKVD_URL": url.format(port=server.client_port)}
    _, err, status = run_cli(["get", "k", *PATIENT], environ)
    assert (status, bool(err)) == (0, is_other)
    assert not is_other or err.startswith(b"Warning: PYKVD_URL names ")
    assert b"secret" not in err


def test_a_flag_overrules_the_url_without_a_warning(server):
    words = ["get", "k", f"--endpoints={server.endpoint}", *PATIENT]
    assert run_cli(words, {"PYKVD_URL": "pykvd://127.0.0.2"}) == (b"", b"", 0)


def test_a_blank_after_a_comma_costs_no_host(server):
    url = f"pykvd://127.0.0.1:{free_port()}, {server.endpoint}?timeout=60"
    assert run_cli(["put", "k", "v", f"--url={url}"], {})[2] == 0
    with pykvd.connect(url) as db:
        assert db.get("k").value == b"v"
