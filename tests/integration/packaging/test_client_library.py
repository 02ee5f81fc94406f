"""In an installation of `pykvd-client` without extras every call works, with TLS and auth."""

import shutil
from pathlib import Path

import pytest

from tests.harness import PYKVD, SecureServer
from tests.harness.certificates import CertificateAuthority
from tests.integration.client import blocked
from tests.integration.daemon.processes import output
from tests.integration.packaging.conftest import install_client


@pytest.fixture(scope="module")
def python(client_wheel, tmp_path_factory):
    return install_client(client_wheel, tmp_path_factory.mktemp("library")) / "python"


@pytest.fixture
def server(tmp_path):
    authority = CertificateAuthority(tmp_path)
    pair, _, _ = map(authority.issue, ("server", "root", "app"))
    flags = [f"--cert-file={pair.cert}", f"--key-file={pair.key}", "--bcrypt-cost=4"]
    flags += [f"--trusted-ca-file={authority.file}", "--client-cert-auth=true"]
    server = SecureServer(PYKVD, tmp_path, flags)
    try:
        server.start()
        yield server
    finally:
        server.kill()


@pytest.mark.parametrize("kind", ["sync", "async"])
def test_every_client_method_works_in_an_installation_without_extras(
    python, server, tmp_path, kind
):
    for file in (Path(__file__).with_name("every_call.py"), blocked.__file__):
        shutil.copy(file, tmp_path)
    methods = output(python, "every_call.py", kind, server.url, cwd=tmp_path, env={})
    assert int(methods) > 100
