"""`pykvctl init`: the files that it writes, and what it refuses."""

import socket
import subprocess
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.verification import PolicyBuilder, Store

from pykvd.net.tls.issuing import key_pem
from tests.harness.certificates import CertificateAuthority, encrypt
from tests.integration.pykvctl.runner import run_cli

HOSTS = ("n1.example.com", "10.0.0.2", "fd00::3")
HOME = Path("pykvd-cluster")


@pytest.fixture(autouse=True)
def _alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """In an empty directory, without a network and without other programs."""
    monkeypatch.chdir(tmp_path)
    for module, name in ((socket, "socket"), (socket, "getaddrinfo"), (subprocess, "Popen")):
        monkeypatch.setattr(module, name, None)


def init(*words: str, stdin: bytes = b"") -> str:
    out, err, status = run_cli(["init", *words], {}, stdin)
    assert status == 0, err
    return (out + err).decode()


def refusal(*words: str, stdin: bytes = b"") -> str:
    before = tree()
    _, err, status = run_cli(["init", *words], {}, stdin)
    assert status != 0
    assert tree() == before
    return err.decode()


def tree(root: Path = Path()) -> dict[str, bytes]:
    files = filter(Path.is_file, root.rglob("*"))
    return {str(each.relative_to(root)): each.read_bytes() for each in files}


def certificates(path: str) -> list[x509.Certificate]:
    return x509.load_pem_x509_certificates((HOME / path).read_bytes())


def settings(host: str) -> dict[str, str]:
    lines = (HOME / "hosts" / host / "pykvd.conf").read_text().splitlines()
    return dict(line.split("=", 1) for line in lines if line.startswith("ETCD_"))


def existing(name: str, key=None, **options) -> tuple[str, ...]:
    key = key or ec.generate_private_key(ec.SECP256R1())
    Path(f"{name}.key").write_bytes(key_pem(key))
    CertificateAuthority(Path(), name, key=key, **options)
    return f"--ca-cert={name}.pem", f"--ca-key={name}.key"


def test_init_makes_secret_files_owner_only_and_copies_the_ca_key_to_no_host() -> None:
    assert "pykvctl hosts apply\n" in init(*HOSTS)
    init("--user-cert", "alice")
    init("--renew")
    public = {".crt", ".service", ".sh"}
    for path in (HOME, *HOME.rglob("*")):
        assert path.stat().st_mode & (0o022 if path.suffix in public else 0o077) == 0, path
    files = tree(HOME)
    assert [name for name in files if files["admin/ca.key"] in files[name]] == ["admin/ca.key"]
    assert {files[f"hosts/{host}/backup.key"] for host in HOSTS} == {files["admin/backup.key"]}


def test_certificates_pass_a_strict_verifier_for_names_and_addresses() -> None:
    init("N1.Example.com.", "10.0.0.2", "[FD00:0::3]")
    policy = PolicyBuilder().store(Store(certificates("admin/ca.crt")))
    for host in HOSTS:
        (own,) = certificates(f"hosts/{host}/tls.crt")
        name = x509.DNSName(host) if host[0] == "n" else x509.IPAddress(ip_address(host))
        policy.build_server_verifier(name).verify(own, [])
        policy.build_client_verifier().verify(own, [])
    assert settings("fd00::3")["ETCD_JOIN"] == (
        "https://10.0.0.2:2380,https://[fd00::3]:2380,https://n1.example.com:2380"
    )
    (root,) = certificates("admin/tls.crt")
    assert root.subject.rfc4514_string() == "CN=root"
    purposes = root.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert list(purposes) == [x509.OID_CLIENT_AUTH]


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ((), "needs the names or addresses"),
        *(
            ((host,), "is not the name or IP address")
            for host in ("", "../x", "a:2379", "https://a", "a b", "a\n", "0.0.0.0", "10.0.0.256")
        ),
        (("fe80::1%eth0",), "is not the name or IP address"),
        (("a", "A."), "a is named twice"),
        (("a", "--days=0"), "--days must be"),
        (("a", "--dir="), "--dir is empty"),
        (("a", "--dir=/dev/null/x"), "/dev/null"),
        (("a", "--backup-to=backups"), "expected an absolute path"),
        (("a", "--backup-to=/a\nETCD_X=y"), "expected an absolute path"),
        (("a", "--ca-cert=x"), "give both"),
        (("a", "--ca-cert=", "--ca-key="), "give both"),
        (("a", "--ca-cert=x", "--ca-key=y"), "open x: no such file"),
        (("a", "--renew"), "hosts are for"),
        (("--renew", "--rotate-ca"), "only one of"),
        (("--renew",), "not a folder that init has written"),
    ],
)
def test_init_with_invalid_arguments_fails_and_writes_no_files(
    words: tuple[str, ...], text: str
) -> None:
    assert text in refusal(*words)


def test_init_refuses_to_overwrite_an_existing_cluster_host_or_user() -> None:
    init(*HOSTS)
    init("--user-cert=alice")
    assert "nothing is overwritten" in refusal("other")
    assert "10.0.0.2 exists" in refusal("--add", "new", "10.0.0.2")
    assert "alice exists" in refusal("--user-cert=alice")
    assert "peer port" in refusal("--user-cert=pykvd-member")
    assert "cannot be a user" in refusal("--user-cert=../admin")


def test_init_add_gives_a_new_host_the_shared_settings_without_bootstrap_expect() -> None:
    assert "no backups" not in init("a", "b", "c", "--backup-to=s3://bucket/path")
    with (HOME / "shared.conf").open("a") as file:
        file.write("ETCD_BACKUP_KEEP=2d\n")
    before = tree()
    assert "4 members tolerate no more failures than 3" in init("--add", "d")
    assert {Path(name).name for name, _ in before.items() - tree().items()} == {
        "env",
        "history",
        "pykvd.conf",
    }
    assert "https://d:2379" in (HOME / "admin/env").read_text()
    assert settings("d")["ETCD_BACKUP_KEEP"] == "2d"
    old, new = settings("a"), settings("d")
    assert old.keys() - new.keys() == {"ETCD_BOOTSTRAP_EXPECT"}
    assert {name for name in new if new[name] != old[name]} == {
        "ETCD_NAME",
        "ETCD_ADVERTISE_CLIENT_URLS",
        "ETCD_INITIAL_ADVERTISE_PEER_URLS",
    }


def test_a_renewal_saves_copies_of_the_certificates_that_it_replaces() -> None:
    init(*HOSTS, "--days=1")
    init("--user-cert=alice")
    before = {name: data for name, data in tree(HOME).items() if Path(name).name != "history"}
    init("--renew", "--days=30")
    replaced = {name: data for name, data in before.items() if tree(HOME)[name] != data}
    assert replaced.keys() == {name for name in before if Path(name).stem == "tls"}
    assert tree(HOME / "replaced/1") == replaced
    for name in (each for each in replaced if each.endswith(".crt")):
        (old,), (new,) = certificates(f"replaced/1/{name}"), certificates(name)
        assert new.subject == old.subject
        assert round((new.not_valid_after_utc - datetime.now(UTC)) / timedelta(days=1)) == 30


def test_the_steps_of_a_ca_rotation_are_refused_out_of_order() -> None:
    init(*HOSTS)
    (old,) = certificates("admin/ca.crt")
    assert "there is no old CA" in refusal("--drop-old-ca")
    same = f"--ca-cert={HOME}/admin/ca.crt", f"--ca-key={HOME}/admin/ca.key"
    assert "key of the present one" in refusal("--rotate-ca", *same)
    init("--rotate-ca", *existing("new"))
    assert "a rotation has begun" in refusal("--rotate-ca")
    assert "run --renew first" in refusal("--drop-old-ca")
    assert "pykvctl init --drop-old-ca" in init("--renew")
    init("--drop-old-ca")
    (new,) = certificates("hosts/10.0.0.2/ca.crt")
    assert new != old
    certificates("hosts/10.0.0.2/tls.crt")[0].verify_directly_issued_by(new)


def test_init_with_an_intermediate_ca_omits_its_issuer_and_keeps_its_key_encrypted() -> None:
    above = CertificateAuthority(Path(), "above")
    flags = existing("own", rsa.generate_private_key(65537, 2048), signed_by=above)
    own = Path("own.pem").read_bytes()
    Path("own.pem").write_bytes(above.file.read_bytes() + own)
    encrypt(Path("own.key"), "secret")
    assert "another passphrase" in refusal("a", *flags, stdin=b"wrong\n")
    init("a", *flags, stdin=b"secret\n")
    assert (HOME / "hosts/a/ca.crt").read_bytes() == own
    assert b"ENCRYPTED" in (HOME / "admin/ca.key").read_bytes()
    init("--renew", stdin=b"secret\n")
    (ca,), (member,) = certificates("admin/ca.crt"), certificates("hosts/a/tls.crt")
    member.verify_directly_issued_by(ca)
    assert member.not_valid_after_utc == ca.not_valid_after_utc


def test_init_reads_a_ca_that_powershell_has_saved_as_utf_16() -> None:
    flags = existing("own")
    own = Path("own.pem").read_bytes()
    for file in (Path("own.pem"), Path("own.key")):
        file.write_text(file.read_text(), "utf-16")
    init("a", *flags)
    assert (HOME / "hosts/a/ca.crt").read_bytes() == own


def test_init_refuses_a_supplied_ca_with_a_wrong_key_weak_key_or_wrong_usage() -> None:
    certificate, key = existing("ca")
    assert "not the key of a certificate" in refusal("a", certificate, existing("other")[1])
    assert "has no private key" in refusal("a", certificate, "--ca-key=ca.pem")
    assert "has no certificate" in refusal("a", "--ca-cert=ca.key", key)
    assert "not the certificate of a CA" in refusal("a", *existing("leaf", is_ca=False))
    assert "clientAuth" in refusal("a", *existing("web", usages=[x509.OID_SERVER_AUTH]))
    assert "2048" in refusal("a", *existing("weak", rsa.generate_private_key(65537, 1024)))


@pytest.mark.parametrize(
    ("holder", "remedy"),
    [("users/shop", ["--user-cert", "shop"]), ("hosts/10.0.0.2", ["--add", "10.0.0.2"])],
)
def test_renewal_and_rotation_name_a_folder_without_a_certificate_and_a_remedy_that_works(
    holder: str, remedy: list[str]
) -> None:
    init(*HOSTS)
    init("--user-cert", "shop")
    with (HOME / "hosts/10.0.0.2/pykvd.conf").open("a") as file:
        file.write("ETCD_LOG_LEVEL=debug\n")
    assert "Warning" not in init("--renew")
    (HOME / holder / "tls.crt").unlink()
    for step in ("--rotate-ca", "--renew", "--drop-old-ca"):
        (warning,) = (each for each in init(step).splitlines() if "tls.crt is missing" in each)
        assert warning.startswith(f"Warning: {HOME / holder}/tls.crt is missing")
        assert f"`pykvctl init {' '.join(remedy)}`" in warning
    assert not (HOME / holder / "tls.crt").exists()

    init(*remedy)
    (ca,) = certificates("admin/ca.crt")
    assert certificates(f"{holder}/ca.crt") == [ca]
    certificates(f"{holder}/tls.crt")[0].verify_directly_issued_by(ca)
    assert settings("10.0.0.2")["ETCD_LOG_LEVEL"] == "debug"
    assert "10.0.0.2" in settings("n1.example.com")["ETCD_JOIN"]
    assert "10.0.0.2" in (HOME / "users/shop/env").read_text()
    assert "Warning" not in init("--renew")
