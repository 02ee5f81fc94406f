"""Whatever pykvctl accepts as settings, systemd's own parser reads with the same values."""

import ctypes
import os
import re
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import settings as trials
from hypothesis import strategies as st

from pykvctl.errors import CommandError
from pykvctl.provisioning import settings

LIBRARY = next(Path("/usr/lib").glob("*/systemd/libsystemd-shared-*.so"), None)
pytestmark = pytest.mark.skipif(not LIBRARY, reason="needs libsystemd-shared")


def text_of(*pieces):
    return st.lists(st.sampled_from(pieces), max_size=3).map("".join)


ODD = " \t\xa0\v\f\x1c\x85\u2003\u2028\u3000"
BLANKS = text_of(*ODD)
TEXT = text_of(*ODD, *"ab/#;=$`'\"\\é\u200b\ufeff\x01\x7f", "ab", "/b")
VALUES = TEXT | TEXT.map("'{}'".format) | TEXT.map('"{}"'.format)
COMMENTS = st.tuples(BLANKS, st.sampled_from("#;"), TEXT, text_of("\\"), BLANKS).map("".join)
NAMES = st.sampled_from(["A", "B", "C", "export A"])
LINES = st.tuples(BLANKS, NAMES, BLANKS, st.just("="), BLANKS, VALUES, BLANKS | COMMENTS)
ENDS = st.sampled_from(["\n", "\r\n", "\r"])
FILES = st.lists(st.tuples(LINES.map("".join) | COMMENTS | BLANKS, ENDS).map("".join), max_size=3)


def read_by_systemd(data):
    systemd, lines = ctypes.CDLL(str(LIBRARY)), ctypes.POINTER(ctypes.c_char_p)()
    with open(os.memfd_create("conf"), "wb", buffering=0) as file:
        file.write(data)
        path = b"/proc/self/fd/%d" % file.fileno()
        assert systemd.load_env_file(None, path, ctypes.byref(lines)) >= 0
    found = {}
    while lines and (line := lines[len(found)]):
        name, _, found[name] = line.decode().partition("=")
    return found


@trials(max_examples=max(200, trials().max_examples))
@given(FILES.map("".join), FILES.map("".join))
@example("export A\xa0=\xa0'/b'\n", "")
@example("\xa0A=/b\n", "B=/c\xa0")
@example("# a \\\nA=/b # c \\\n", "; \\\r\nB='x'\xa0")
def test_systemd_reads_accepted_settings_with_the_same_values_as_pykvctl(shared, own):
    try:
        shared = settings.decode(shared.encode(), "")
        typed = settings.typed(shared, "") | settings.typed(settings.decode(own.encode(), ""), "")
        data = settings.with_shared(own.encode(), shared, "")
    except CommandError:
        return
    wanted = {name: value for name, (value, _) in typed.items()}
    assert read_by_systemd(data) == settings.parse(data.decode(), "") == wanted
    # Versions before and after 254 differ only in comments that end with a backslash.
    assert not re.search(rb"\\[\r\n]", data)
    assert settings.with_shared(data, shared, "") == data


@pytest.mark.parametrize("blank", ODD)
def test_whitespace_around_names_and_values_in_an_environment_file_is_stripped(blank):
    text = "_A_=_/b_\n_B_=_'_x_'_# note\nC=x_y_; note\n".replace("_", blank)
    data = settings.with_shared(b"", settings.decode(text.encode(), ""), "")
    assert read_by_systemd(data) == {"A": "/b", "B": f"{blank}x{blank}", "C": f"x{blank}y"}
