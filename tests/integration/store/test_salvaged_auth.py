"""A salvage that loses the users opens no store that was closed, and closes none that was open."""

import pytest

import pykvd
from pykvd.backup import RestoreError, Target, restore_snapshot
from pykvd.client import errors
from pykvd.offline.salvage import salvage
from tests.harness.damage import store_file

CONFIG = pykvd.Config(unsafe_no_fsync=True, bcrypt_cost=4)


def store_with_damaged_user(directory, *, has_auth):
    with pykvd.serve(CONFIG, data_dir=directory, port=None) as server, server.client() as client:
        client.put("secret", "swordfish")
        for name in ("root", "accountant"):
            client.auth.add_user(name, "old")
        client.auth.grant_role("root", "root")
        if has_auth:
            client.auth.enable()
    file = store_file(directory)
    file.write_bytes(file.read_bytes().replace(b"\n\naccountant", b"\n\naccountanT"))
    return file


@pytest.mark.parametrize("has_auth", [True, False])
def test_auth_stays_as_it_was(tmp_path, has_auth):
    file = store_with_damaged_user(tmp_path / "old", has_auth=has_auth)
    (loss,) = salvage(file, tmp_path / "saved.db").losses
    password_file = tmp_path / "saved.db.password"
    assert password_file.exists() == (str(password_file) in loss) == has_auth
    restore_snapshot(tmp_path / "saved.db", Target(data_dir=tmp_path / "new"))
    with pykvd.serve(CONFIG, data_dir=tmp_path / "new", port=0) as server:
        login = {}
        if has_auth:
            with pykvd.Client(server.endpoint) as anybody, pytest.raises(errors.UserEmpty):
                anybody.get("secret")
            assert password_file.stat().st_mode & 0o077 == 0
            login = {"user": "root", "password": password_file.read_text().strip()}
        with pykvd.Client(server.endpoint, timeout=60, **login) as client:
            assert client.get_text("secret") == "swordfish"


def test_a_password_file_that_others_can_read_is_not_used(tmp_path):
    file = store_with_damaged_user(tmp_path / "old", has_auth=True)
    planted = tmp_path / "saved.db.password"
    planted.write_text("known to everybody")
    planted.chmod(0o644)
    with pytest.raises(RestoreError, match="no file of mode 0600"):
        salvage(file, tmp_path / "saved.db")
    assert not (tmp_path / "saved.db").exists()
