"""`migrate-from` says what it could not compare, and which quota stops it."""

import pytest

from pykvd import Client
from tests.harness import ETCD, PYKVD, Server, running
from tests.integration.pykvctl.runner import run_cli

UNCOMPARED = "passwords could not be compared"


def ctl(server, command, status=0):
    words = [*command.split(), "--command-timeout=60s"]
    _, errors, found = run_cli(words, {"ETCDCTL_ENDPOINTS": server.endpoint})
    assert found == status, errors
    return errors.decode()


@pytest.fixture
def copy_of(tmp_path):
    """Starts a pykvd on a snapshot of a server."""
    copy = Server(PYKVD, tmp_path)

    def start(source, *flags):
        ctl(source, f"snapshot save {tmp_path}/source.db")
        ctl(
            source,
            f"snapshot restore {tmp_path}/source.db --data-dir={copy.data} --bump-revision=0",
        )
        copy.flags = flags
        copy.start()
        return copy

    yield start
    copy.kill()


def test_migrate_from_warns_of_passwords_once_the_destination_has_changed_its_users(copy_of):
    with running(PYKVD) as source:
        ctl(source, "user add shop:leaked")
        copy = copy_of(source)
        command = f"migrate-from {source.endpoint}"
        assert UNCOMPARED not in ctl(copy, f"{command} --until-level")
        ctl(copy, "user add probe:probe")
        ctl(copy, "user delete probe")
        with Client(source.endpoint, timeout=60) as client:
            client.auth.change_password("shop", "another")
        for _ in ("finishing", "when it has ended already"):
            warning = ctl(copy, f"{command} --finish")
            assert UNCOMPARED in warning
            assert "`pykvctl user passwd NAME`" in warning


@pytest.mark.etcd
@pytest.mark.parametrize("has_users", [True, False])
def test_migrate_from_warns_of_passwords_only_if_etcd_has_users_and_no_auth_revision(
    copy_of, has_users
):
    with running(ETCD) as source:
        if has_users:
            ctl(source, "user add shop:secret")
        has_revision = run_cli(["auth", "status", f"--endpoints={source.endpoint}"], {})[2] == 0
        errors = ctl(copy_of(source), f"migrate-from {source.endpoint} --finish")
        assert (UNCOMPARED in errors) == (has_users and not has_revision)


@pytest.mark.parametrize("limit", ["--keys=1", "--bytes=15"])
def test_migrate_from_names_the_prefix_whose_quota_is_full(copy_of, limit):
    with running(PYKVD) as source:
        ctl(source, "put /tenant/a 1")
        copy = copy_of(source)
        ctl(copy, f"quota set /tenant/ {limit}")
        ctl(copy, "quota set /roomy/ --keys=5")
        ctl(source, "put /roomy/a 1")
        ctl(source, "put /tenant/b 2")
        command = f"migrate-from {source.endpoint} --until-level"
        error = ctl(copy, command, status=1)
        assert '"/tenant/"' in error
        assert "/roomy/" not in error
        assert "--quota-backend-bytes" not in error
        ctl(copy, "quota delete /tenant/")
        ctl(copy, command)


def test_migrate_from_blames_a_full_store_and_not_a_prefix_that_has_room(copy_of):
    with running(PYKVD) as source:
        copy = copy_of(source, "--quota-backend-bytes=1000000")
        ctl(copy, "quota set /tenant/ --keys=5")
        with Client(source.endpoint, timeout=60) as client:
            client.put("/tenant/a", bytes(1_200_000))
        error = ctl(copy, f"migrate-from {source.endpoint} --until-level", status=1)
        assert "--quota-backend-bytes" in error
        assert "/tenant/" not in error
