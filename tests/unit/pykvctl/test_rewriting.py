"""Commands that write a key anew change its value, and nothing else."""

import pytest

import pykvd
from tests.integration.pykvctl.runner import run_cli


@pytest.fixture
def server():
    with pykvd.serve() as started:
        yield started


def pykvctl(server, *words, stdin=""):
    _, errors, status = run_cli([f"--endpoints={server.endpoint}", *words], {}, stdin.encode())
    assert status == 0, errors


@pytest.mark.parametrize("size", [1, (1536 << 10) - 35], ids=["guarded", "too large for a guard"])
def test_import_keeps_the_existing_lease_of_each_overwritten_key(server, size):
    client = server.client()
    leases = {"a": client.lease(600).id, "c": 0, "d": client.lease(600).id}
    for key, lease in leases.items():
        client.put(key, "old", lease=lease or None)
    values = {"a": "new", "b": "new", "c": "new", "d": "x" * size}
    text = "".join(f"{key}: {value}\n" for key, value in values.items())
    pykvctl(server, "import", "-", "--keys-only", stdin=text)
    assert {key: client.get(key).lease for key in values} == leases | {"b": 0}
    assert all(client.get_text(key) == value for key, value in values.items())


def test_undo_restores_the_previous_value_with_its_lease(server):
    client = server.client()
    lease = client.lease(600).id
    client.put("k", "old", lease=lease)
    client.put("k", "new", lease=client.lease(600))
    pykvctl(server, "undo", "k")
    assert (client.get_text("k"), client.get("k").lease) == ("old", lease)
