"""A real kube-apiserver in front of a store."""

import json
import os
import secrets
import shutil
import ssl
import subprocess
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any

import pytest

from tests.harness import free_port, wait_until
from tests.harness.certificates import CertificateAuthority

PROGRAM = os.environ.get("PYKVD_TEST_KUBE_APISERVER") or shutil.which("kube-apiserver")
needs_apiserver = pytest.mark.skipif(
    not PROGRAM,
    reason="no kube-apiserver on the PATH or in PYKVD_TEST_KUBE_APISERVER "
    "(conda-forge: kubernetes-server)",
)


class ApiServer:
    """The process, and requests to it as an administrator."""

    def __init__(self, home: Path, host: str, store_flags: list[str], stack: ExitStack) -> None:
        ca = CertificateAuthority(home, "kube-ca")
        pair = ca.issue("apiserver", hosts=[host])
        self._host = host
        self._stack = stack
        self._context = ssl.create_default_context(cafile=ca.file)
        self._context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        self._port, token = free_port(), secrets.token_hex(16)
        (home / "tokens.csv").write_text(f"{token},admin,1,system:masters\n")
        self.headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        self.kubeconfig = home / "kubeconfig"
        server = {
            "server": f"https://{host}:{self._port}",
            "certificate-authority-data": b64encode(ca.file.read_bytes()).decode(),
        }
        config = {
            "clusters": [{"name": "only", "cluster": server}],
            "users": [{"name": "only", "user": {"token": token}}],
            "contexts": [{"name": "only", "context": {"cluster": "only", "user": "only"}}],
            "current-context": "only",
        }
        self.kubeconfig.write_text(json.dumps(config))
        flags = {
            "bind-address": host,
            "advertise-address": host,
            "secure-port": self._port,
            "endpoint-reconciler-type": "none",
            "service-cluster-ip-range": "10.96.0.0/24",
            "kubelet-preferred-address-types": "InternalIP",
            "tls-cert-file": pair.cert,
            "tls-private-key-file": pair.key,
            "cert-dir": home,
            "token-auth-file": home / "tokens.csv",
            "authorization-mode": "AlwaysAllow",
            "anonymous-auth": "false",
            "service-account-issuer": "https://kubernetes.invalid",
            "service-account-key-file": pair.cert,
            "service-account-signing-key-file": pair.key,
        }
        self.log = home / "apiserver.log"
        command = [PROGRAM, *store_flags, *(f"--{name}={value}" for name, value in flags.items())]
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)
        stack.callback(self.process.wait)
        stack.callback(self.process.kill)

    def connect(self) -> HTTPSConnection:
        link = HTTPSConnection(self._host, self._port, context=self._context, timeout=120)
        return self._stack.enter_context(closing(link))

    def open(self, method: str, path: str, body: object = None) -> HTTPResponse:
        link = self.connect()
        link.request(method, path, body and json.dumps(body), self.headers)
        return self._stack.enter_context(link.getresponse())

    def call(self, method: str, path: str, body: object = None, expect: int = 200) -> Any:
        answer = self.open(method, path, body)
        text = answer.read()
        assert answer.status == expect, text
        return json.loads(text)

    def metrics(self, name: str, resource: str) -> list[str]:
        lines = self.open("GET", "/metrics").read().decode().splitlines()
        return [line for line in lines if f"{name}{{" in line and f'"{resource}"' in line]

    def wait_ready(self) -> None:
        def is_ready() -> bool:
            assert self.process.poll() is None, self.log.read_text()[-2000:]
            try:
                return self.open("GET", "/readyz").status == 200
            except (OSError, HTTPException):
                return False

        wait_until(is_ready, "the API server", 180, pause=0.3)


@contextmanager
def apiserver(home: Path, *store_flags: str, host: str = "127.0.0.1") -> Iterator[ApiServer]:
    with ExitStack() as stack:
        server = ApiServer(home, host, list(store_flags), stack)
        server.wait_ready()
        yield server
