"""A named CA file is the only trust, also beside packages that replace `ssl.SSLContext`.

Those run in child processes only, where `SSL_CERT_FILE` names the CA of the system.
"""

import re
import shutil
import sys
import venv
from dataclasses import replace
from pathlib import Path

import grpc
import pytest

from pykvd.config import Config
from pykvd.proxy.fallback import FallbackProxy
from tests.harness import PYKVD, wait_until
from tests.harness.certificates import CertificateAuthority
from tests.integration.tls.peers import mutual, rejected, unreachable, works
from tests.integration.tls.processes import key_flags, put_and_get, run, secure, secure_cluster

ROOT = Path(__file__).parents[3]
PACKAGES = Path(pytest.__file__).parents[1]
#: Outside of site-packages, where its .pth file would patch every process.
PIP_SYSTEM_CERTS = Path(sys.prefix, "apart")


@pytest.fixture(scope="module")
def system_ca(tmp_path_factory):
    return CertificateAuthority(tmp_path_factory.mktemp("system"), "system")


@pytest.fixture(scope="module")
def python(tmp_path_factory, system_ca):
    """The command of a Python that has our packages and pip-system-certs."""
    if not (PIP_SYSTEM_CERTS / "pip_system_certs.pth").exists():
        pytest.skip(f"needs pip install --no-deps --target {PIP_SYSTEM_CERTS} pip-system-certs")
    home = tmp_path_factory.mktemp("environment")
    venv.create(home, symlinks=True)
    (site,) = home.glob("lib/python*/site-packages")
    shutil.copytree(PIP_SYSTEM_CERTS, site, dirs_exist_ok=True)
    (site / "lent.pth").write_text(f"{PACKAGES}\n{ROOT}\n")
    command = "env", f"SSL_CERT_FILE={system_ca.file}", str(home / "bin/python")
    assert "truststore" in run(*command, "-c", "import ssl; print(ssl.SSLContext)").stdout
    return command


@pytest.fixture(scope="module")
def patched(python):
    return replace(PYKVD, command=(*python, "-m", "pykvd"))


@pytest.fixture(scope="module")
def public(system_ca):
    """A server whose certificate is from the system's CA."""
    with secure(*key_flags(system_ca.issue("public"))) as server:
        yield server


@pytest.mark.parametrize("workers", [0, pytest.param(1, marks=pytest.mark.long)])
def test_with_a_patched_ssl_module_a_server_admits_only_clients_signed_by_its_trusted_ca(
    patched, papers, system_ca, workers
):
    flags = f"--trusted-ca-file={papers.ca.file}", "--client-cert-auth", f"--workers={workers}"
    with secure(*key_flags(papers.server), *flags, kind=patched) as server:
        assert put_and_get(server.endpoint, papers.ca, papers.alice) == b"b"
        with pytest.raises(grpc.RpcError):
            put_and_get(server.endpoint, papers.ca, system_ca.issue("laptop"))
        server.stop()


def test_with_a_patched_ssl_module_a_member_trusts_only_peers_signed_by_its_ca(
    patched, papers, system_ca
):
    def flags(name):
        return mutual(papers.ca, (system_ca if name == "n3" else papers.ca).issue(name))

    with secure_cluster(flags) as cluster:
        cluster["n1"].kind = patched
        for member in cluster:
            member.spawn()
        works(cluster, "n1", "n2")
        wait_until(lambda: rejected(cluster, "n1", "unknown authority"), "n3 to be rejected")
        wait_until(lambda: unreachable(cluster, "n1", "unknown authority"), "n3 to be distrusted")


def test_pykvctl_trusts_system_cas_by_default_but_not_when_cacert_is_given(python, public, papers):
    put = *python, "-m", "pykvctl", f"--endpoints={public.url}", "put", "k", "v"
    assert run(*put).stdout == "OK\n"
    refused = run(*put, f"--cacert={papers.ca.file}", check=False)
    assert refused.returncode
    assert "certificate" in refused.stderr
    assert "Traceback" not in refused.stderr


STEPS = {
    "pykvd": "import pykvd.client; pykvd.client.TLS().context",
    "truststore": "import truststore; truststore.inject_into_ssl()",
    "extract": "truststore.extract_from_ssl()",
    "gevent": "import gevent.monkey; gevent.monkey.patch_all()",
}
#: It uses the transports, because a client would try again until its timeout.
CLIENTS = """
import asyncio, contextlib, os, ssl, sys, time
from pykvd.client import TLS
from pykvd.client.transport import CallError
from pykvd.client.wire.asynchronous import AsyncioTransport
from pykvd.client.wire.blocking import BlockingTransport
from pykvd.client.wire.endpoint import Endpoint
from pykvd.client.wire.limits import Times

endpoint, other_ca = Endpoint.parse(sys.argv[1]), sys.argv[2]
request = "/etcdserverpb.Maintenance/Status", b"", time.perf_counter() + 60, ()

def ask(tls):
    with contextlib.closing(BlockingTransport(endpoint, tls, Times(dial=30))) as transport:
        transport.unary(*request)

async def ask_on_a_loop(tls):
    transport = AsyncioTransport(endpoint, tls, Times(dial=30))
    await transport.unary(*request)
    await transport.close()

def is_trusted(call, **settings):
    try:
        call(TLS(**settings))
    except CallError as error:
        assert "certificate" in str(error), error
        return False
    return True

for call in (ask, lambda tls: asyncio.run(ask_on_a_loop(tls))):
    assert is_trusted(call)
    assert is_trusted(call, ca=os.environ["SSL_CERT_FILE"])
    assert is_trusted(call, ca=other_ca, verify=False)
    assert not is_trusted(call, ca=other_ca)
    assert not is_trusted(call, server_name="other.invalid")
assert isinstance(TLS().context, ssl.SSLContext)  # as `start_tls` demands
"""


def run_after(steps, program, system_ca, *arguments):
    program = "\n".join([*map(STEPS.get, steps.split()), program])
    run("env", f"SSL_CERT_FILE={system_ca.file}", sys.executable, "-c", program, *arguments)


@pytest.mark.parametrize(
    "steps",
    ["truststore", "pykvd truststore", "truststore pykvd extract", "truststore gevent"],
)
def test_clients_trust_only_the_given_ca_file_even_if_truststore_or_gevent_patches_ssl(
    steps, public, papers, system_ca
):
    run_after(steps, CLIENTS, system_ca, public.url, papers.ca.file)


def test_the_clients_tls_context_can_connect_after_gevent_monkey_patching(public, system_ca):
    program = f"""
import http.client, pykvd.client
context = pykvd.client.TLS().context
http.client.HTTPSConnection({public.endpoint!r}, context=context).connect()
"""
    run_after("gevent", program, system_ca)


async def test_the_discovery_fallback_proxy_trusts_only_the_peer_ca_not_the_system_ca(
    papers, system_ca, monkeypatch
):
    monkeypatch.setenv("SSL_CERT_FILE", str(system_ca.file))
    with secure_cluster(lambda name: key_flags(system_ca.issue(name), "peer-"), ["n1"]) as cluster:
        cluster.start()
        for ca, members in ((system_ca, 1), (papers.ca, 0)):
            config = Config(peer_trusted_ca_file=str(ca.file))
            assert len(await FallbackProxy(config, [cluster["n1"].peer_url])._find()) == members


def test_no_source_file_instantiates_the_monkey_patchable_ssl_context_class():
    making = re.compile(r"SSLContext\(|create_default_context\(|class \w+\(ssl.SSLContext")
    sources = [*ROOT.glob("pykvd/**/*.py"), *ROOT.glob("pykvctl/**/*.py")]
    assert [each for each in sources if making.search(each.read_text())] == []
