"""The advice to change a mode names only what has a wrong mode."""

import errno

from pykvd.common.files.shortages import advice_for


def advice(path):
    return advice_for(OSError(errno.EACCES, "Permission denied", path), is_server=False)


def test_a_mode_that_forbids_nothing_is_not_blamed(tmp_path):
    (tmp_path / "file").touch()
    assert advice(tmp_path / "missing") == advice(tmp_path / "file") == ""


def test_a_folder_above_the_refused_file_is_not_changed_with_all_in_it(tmp_path):
    (tmp_path / "file").touch()
    tmp_path.chmod(0o555)
    for name in ("missing/file", "file"):
        assert advice(tmp_path / name).endswith(f"chmod u+rwX {tmp_path}")
    assert advice(tmp_path).endswith(f"chmod -R u+rwX {tmp_path}")
