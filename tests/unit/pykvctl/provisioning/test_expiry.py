"""`pykvctl init` and `pykvctl hosts` near the end of the CA, and after certificates expired."""

import re
import shlex
from datetime import UTC, datetime, timedelta

import pytest

from pykvctl.provisioning.authority import Authority, read_certificates
from pykvctl.provisioning.folder import ClusterFolder
from tests.harness.aged_folders import YESTERDAY, end_ca, end_certificates, redated
from tests.integration.pykvctl.runner import run_cli
from tests.unit.pykvctl.provisioning.model import Killed

pytestmark = pytest.mark.slow

RESTORE = ("restore", "/archive", "--latest", "--yes")
MONTH = timedelta(days=30)


@pytest.fixture
def path(three):
    return three.folder.path


@pytest.fixture
def init(path):
    def run(*words, succeeds=True):
        out, err, status = run_cli(["init", *words, f"--dir={path}"], {}, b"")
        assert (status == 0) == succeeds, err
        return out.decode(), err.decode()

    return run


@pytest.fixture
def follow(run_hosts):
    """Runs the commands that a message advises, up to the word "rerun"."""

    def run(message):
        advised = re.findall(r"`pykvctl (.*?)`", message.partition("rerun")[0])
        assert advised, message
        for command in advised:
            _, err, status = run_cli(shlex.split(command), {}, b"")
            assert status == 0, (command, err)

    return run


def end_of(file):
    return read_certificates(file)[-1].not_valid_after_utc


def shown(file):
    return f"{end_of(file):%Y-%m-%d %H:%M} UTC"


def has_valid_certificates(three):
    for name, host in three.hosts.items():
        if name in three.folder.hosts:
            assert host.certificate == three.folder.files(name)["tls.crt"]
            assert end_of(three.folder.home(name) / "tls.crt") > datetime.now(UTC)
    return three.health().healthy == set(three.folder.hosts)


def expire_certificates(path):
    end_certificates(path, YESTERDAY)


def expire_root(path):
    end_certificates(path, YESTERDAY, "admin")


def expire_ca(path):
    end_ca(path, YESTERDAY)


def expire_ca_in_a_rotation(path):
    ClusterFolder(path, input, 1).begin_rotation(Authority.new())
    ClusterFolder(path, input, 1).renew()
    end_ca(path, YESTERDAY)


def test_init_renew_prints_the_new_expiry_date_of_each_certificate(three, path, init, run_hosts):
    three.folder.add_user("shop")
    out, err = init("--renew", "--days=730")
    assert err == ""
    for holder in ("hosts/a", "hosts/b", "hosts/c", "users/shop", "admin"):
        assert f"\n  {holder}: valid until {shown(path / holder / 'tls.crt')}\n" in out
    out = run_hosts("apply", "--renew")[0].decode()
    assert f"admin: valid until {shown(path / 'admin/tls.crt')}, no later than before\n" in out


@pytest.mark.parametrize("job", ["--renew", "--user-cert=shop", "--add d e"])
def test_certificates_shortened_by_the_cas_expiry_get_one_warning_with_the_remedy(path, init, job):
    end_ca(path, MONTH)
    _, err = init(*job.split(), "--days=730")
    (warning,) = err.splitlines()
    assert shown(path / "admin/ca.crt") in warning
    assert "730 days" in warning
    assert f"`pykvctl init --rotate-ca --dir {path}`" in warning


def test_a_ca_reissued_with_the_same_key_allows_long_lived_certificates_again(home, path, init):
    end_ca(path, MONTH)
    init("--renew")
    reissued = home / "reissued.crt"
    flags = "--rotate-ca", f"--ca-cert={reissued}", f"--ca-key={path / 'admin/ca.key'}"
    reissued.write_bytes(redated(path, path / "admin/ca.crt", MONTH / 2))
    assert "does not end later" in init(*flags, succeeds=False)[1]
    reissued.write_bytes(redated(path, path / "admin/ca.crt", 100 * MONTH))
    init(*flags)
    assert init("--renew")[1] == ""
    init("--drop-old-ca")
    assert (path / "hosts/a/ca.crt").read_bytes() == reissued.read_bytes()
    assert end_of(path / "hosts/a/tls.crt") > datetime.now(UTC) + 12 * MONTH


def test_renewal_adds_a_manually_reissued_ca_certificate_to_the_hosts_trust_bundle(path, init):
    end_ca(path, MONTH)
    old = (path / "admin/ca.crt").read_bytes()
    reissued = redated(path, path / "admin/ca.crt", 100 * MONTH)
    (path / "admin/ca.crt").write_bytes(reissued)
    for _ in range(2):
        init("--renew")
        assert (path / "hosts/a/ca.crt").read_bytes() == old + reissued


@pytest.mark.parametrize(
    "expire", [expire_certificates, expire_root, expire_ca, expire_ca_in_a_rotation]
)
@pytest.mark.parametrize("words", [("apply",), ("apply", "--dry-run"), ("remove", "c"), RESTORE])
def test_expired_certificates_block_deployment_until_the_advised_commands_are_run(
    three, path, run_hosts, follow, expire, words
):
    expire(path)
    _, err, status = run_hosts(*words)
    assert (status, three.steps) == (1, [])
    assert re.search(r"expired on \d{4}-\d\d-\d\d", err.decode())
    assert not three.folder.restoring.exists()
    follow(err.decode())
    assert run_hosts(*words)[2] == 0
    assert has_valid_certificates(three)


def test_an_upgrade_with_expired_certificates_is_refused_before_the_build(three, path, run_hosts):
    expire_certificates(path)
    _, err, status = run_hosts("install", ".")
    assert (status, three.steps) == (1, [])
    assert b"--renew" in err


def test_installing_on_fresh_hosts_succeeds_even_with_an_expired_ca(three, path, run_hosts):
    expire_ca(path)
    for host in three.hosts.values():
        host.service, host.present, host.installed = "dead", {}, {}
    assert run_hosts("install", ".")[2] == 0


@pytest.mark.parametrize("expire", [expire_ca, expire_ca_in_a_rotation])
def test_renewal_with_an_expired_ca_fails_and_succeeds_after_the_advised_ca_rotation(
    three, path, run_hosts, follow, expire
):
    expire(path)
    _, err, status = run_hosts("apply", "--renew")
    assert status == 1
    follow(err.decode())
    assert run_hosts("apply", "--renew")[2] == 0
    assert has_valid_certificates(three)


def test_rotating_an_expired_ca_advises_hosts_apply_renew_as_the_only_next_step(path, init):
    expire_ca(path)
    out, _ = init("--rotate-ca")
    assert re.findall("pykvctl .*", out) == [f"pykvctl hosts apply --renew --dir {path}"]


def test_resuming_an_interrupted_restore_deploys_renewed_certificates_to_running_members(
    three, path, run_hosts, follow
):
    def interrupt():
        if three.did("restart") == "ab":
            raise Killed

    three.meanwhile["restart"] = interrupt
    with pytest.raises(Killed):
        run_hosts(*RESTORE)
    three.meanwhile.clear()
    expire_certificates(path)
    follow(run_hosts(*RESTORE)[1].decode())
    out, _, status = run_hosts(*RESTORE)
    assert (status, b"Continuing" in out) == (0, True)
    assert has_valid_certificates(three)


def test_rebuilding_a_cluster_folder_whose_ca_has_expired_creates_a_new_ca(three, path):
    homes = {host: three.folder.files(host) for host in three.hosts}
    admin = {name: (path / "admin" / name).read_bytes() for name in ("ca.crt", "backup.key")}
    expire_ca(path)
    stale = ClusterFolder(path, input, 1)
    assert stale.rebuild(homes, "", admin | {"history": homes["a"]["history"]})


def test_hosts_apply_refuses_not_yet_valid_certificates_and_points_to_the_clock(
    three, path, run_hosts, monkeypatch
):
    monkeypatch.setattr("pykvctl.provisioning.authority.BACKDATE", -timedelta(hours=1))
    three.folder.renew()
    _, err, status = run_hosts("apply")
    assert (status, three.steps) == (1, [])
    assert b"clock" in err
