"""The texts of syntax errors, and the reading of YAML, side by side with a real etcd."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from pykvd.config import Config, ConfigError, UsageError

ETCD = shutil.which("etcd")

pytestmark = [
    pytest.mark.etcd,
    pytest.mark.skipif(ETCD is None, reason="etcd is not installed"),
]


@pytest.mark.parametrize(
    "argv",
    [
        ["--nam=x"],
        ["---name"],
        ["-=name"],
        ["--name"],
        ["--auto-tls=foo"],
        ["--auto-tls="],
        ["--max-txn-ops", "2GB"],
        ["--max-txn-ops", "-1"],
        ["--max-txn-ops", "1__0"],
        ["--max-txn-ops", "0x"],
        ["--max-txn-ops", "089"],
        ["--max-txn-ops", "99999999999999999999"],
        ["--quota-backend-bytes", "9223372036854775808"],
        ["--max-concurrent-streams", "x"],
        ["--max-concurrent-streams", "4294967296"],
        ["--backend-batch-interval", "5"],
        ["--backend-batch-interval", "1y"],
        ["--election-timeout", "1500us"],
        ["--initial-cluster-state", "New"],
        ["--cors", "foo"],
        ["--listen-client-urls", "127.0.0.1:2379"],
        ["--listen-client-urls", "localhost:2379"],
        ["--listen-client-urls", "1.2.3.4"],
        ["--listen-client-urls", "ftp://1.2.3.4:1"],
        ["--listen-client-urls", "http://1.2.3.4"],
        ["--listen-client-urls", "http://1.2.3.4:1/"],
        ["--listen-client-urls", "http://1.2.3.4:x"],
        ["--listen-client-urls", "http://::1:1"],
        ["--listen-client-urls", "http://1.2.3.4:1,,http://1.2.3.4:2"],
    ],
)
def test_flag_syntax_errors_have_the_same_text_as_in_etcd(argv: list[str], tmp_path: Path) -> None:
    # A last flag that is wrong in any case: no value above can start a server.
    argv = [*argv, "--wrong"] if argv[-1] != "--name" else argv
    assert ETCD
    done = subprocess.run(
        [ETCD, *argv], capture_output=True, text=True, cwd=tmp_path, timeout=60, check=False
    )
    assert done.returncode == 2
    with pytest.raises(UsageError) as caught:
        Config.from_args(argv, {})
    assert str(caught.value) == done.stderr.splitlines()[0]


#: A start that is never changed, and the rest. The election timeout is too short for any heartbeat
#: interval, so no server starts, and the error shows the interval that was read.
FILES = [
    (
        "---\nelection-timeout: 1\n",
        (
            "name: 'a' # b\nlog-outputs: [stderr, a]\nx:\n  y: &v 20\n  z: |\n    t\n"
            "heartbeat-interval: *v\nw:\n- a b\n"
        ),
    ),
    ('{"election-timeout": 1,', '\n  "heartbeat-interval": 30,\n  "x": ["a", {"b": null}]\n}\n'),
]
PIECES = [
    *" \t\n\r\x85\xa0\u2028\u3000\ufeff",
    *("\r\n", "\t# c\n", "\n---\n", "\n...\n", "\n--- # c\n", "&v ", "!!str ", "\\'", '"', "\n}"),
]


@st.composite
def files(draw: st.DrawFn) -> str:
    start, text = draw(st.sampled_from(FILES))
    for piece in draw(st.lists(st.sampled_from(PIECES), min_size=1, max_size=3)):
        at = draw(st.sampled_from([each.start() for each in re.finditer(r"[ \n:]|\Z", text)]))
        text = text[:at] + piece + text[at:]
    return start + text


@pytest.mark.long
@settings(max_examples=100, deadline=None)
@given(text=files())
def test_generated_yaml_files_give_the_same_heartbeat_interval_as_in_etcd(
    tmp_path_factory, text: str
) -> None:
    folder = tmp_path_factory.getbasetemp()
    (file := folder / "generated.yml").write_bytes(text.encode())
    words = [ETCD, f"--config-file={file}"]
    done = subprocess.run(words, capture_output=True, cwd=folder, timeout=60, check=False)
    theirs = re.search(rb"--heartbeat-interval\[\d+ms\]", done.stderr)
    assume(theirs)
    with pytest.raises(ConfigError, match=re.escape(theirs[0].decode())):
        Config.from_file(str(file))
