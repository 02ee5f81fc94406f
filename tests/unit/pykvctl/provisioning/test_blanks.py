"""Lines that look right, but that systemd would read otherwise."""

import os
import subprocess
import sys

import pytest

from pykvctl.errors import CommandError
from pykvctl.provisioning import settings

NAME = "ETCD_BACKUP_TO"


@pytest.mark.parametrize(
    "text", [f"\xa0{NAME}=/b", f"{NAME}=/b\xa0", f"{NAME}='/b'\u3000", f"# old \\\n{NAME}=/b"]
)
def test_hosts_apply_repairs_a_deployed_setting_whose_whitespace_systemd_misread(three, text):
    with three.folder.shared.open("a") as shared:
        shared.write(f"{text}\n")
    for name, host in three.hosts.items():
        files = three.folder.files(name)
        files["pykvd.conf"] += f"{text}\n".encode()
        host.present = host.installed = settings.of_files(files, name)
    three.apply()
    assert three.did("restart") == "bca"
    assert three.hosts["a"].running_with[NAME] == "/b"


@pytest.mark.parametrize("line", [b"A=/b\xa0", b"A=\xef\xbf\xbf", b"# \0"])
def test_a_settings_file_line_that_is_not_valid_utf8_is_refused_with_its_line_number(line):
    with pytest.raises(CommandError, match=r"file, line 2: .*UTF-8"):
        settings.typed(os.fsdecode(b"# caf\xe9\n" + line), "file")


def test_a_utf_8_letter_in_shared_conf_is_valid_in_an_ascii_locale():
    code = r"""
from pykvctl.provisioning import settings
shared = settings.decode(b"\xef\xbb\xbfETCD_NAME=caf\xc3\xa9\r\n", "shared.conf")
assert settings.typed(shared, "shared.conf")["ETCD_NAME"][0] == "caf\xe9"
assert b"ETCD_NAME=caf\xc3\xa9\n" in settings.with_shared(b"", shared, "pykvd.conf")
"""
    ascii_only = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    subprocess.run([sys.executable, "-c", code], env=os.environ | ascii_only, check=True)
