"""The advice to change a mode names only what has a wrong mode."""

import errno

from pykvd.common.files.shortages import advice_for


def advice(path):
    return advice_for(OSError(errno.EACCES, "Permission denied", path), is_server=False)


def test_error_advice_suggests_no_chmod_for_an_accessible_or_missing_file(tmp_path):
    (tmp_path / "file").touch()
    assert advice(tmp_path / "missing") == advice(tmp_path / "file") == ""


def test_permission_error_advice_suggests_recursive_chmod_for_the_target_but_not_its_parent(
    tmp_path,
):
    (tmp_path / "file").touch()
    tmp_path.chmod(0o555)
    for name in ("missing/file", "file"):
        assert advice(tmp_path / name).endswith(f"chmod u+rwX {tmp_path}")
    assert advice(tmp_path).endswith(f"chmod -R u+rwX {tmp_path}")
