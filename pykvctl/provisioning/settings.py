"""Reads, writes and compares pykvd.conf. Errors are CommandError.

A host's file begins with a generated copy of shared.conf. Its own lines follow, and override it.
"""

import hashlib
import re
from collections.abc import Iterator, Mapping
from difflib import get_close_matches

from pykvctl.errors import CommandError
from pykvctl.terminal import streams
from pykvctl.terminal.prompt import user_text
from pykvd.common.files.text import as_utf8
from pykvd.config.catalog import FLAGS
from pykvd.config.options import variable_of

Settings = Mapping[str, str]
"""Variables by name; when hosts are compared, also the content of `FILES`."""

#: The files besides pykvd.conf whose changes take effect only when a member starts.
FILES = ("pykvd.service", "backup.key")
#: Settings whose change needs no restart, because a running member already knows its peers.
WITHOUT_RESTART = frozenset({"ETCD_JOIN", "ETCD_BOOTSTRAP_EXPECT"})

_KEY_BYTES = 32
_BEGIN = "# BEGIN of a copy of shared.conf: edit that file.\n"
_END = "# END of the copy ({}). This host's own lines follow, and override it.\n"
_COPY = re.compile(r"# BEGIN of a copy.*?\n(.*?)# END of the copy \((\w+)\).*?\n", re.DOTALL)
# Matches NAME=VALUE in the subset of systemd's syntax that needs no unescaping.
_LINE = re.compile(
    r"""([A-Za-z_]\w*)[ \t]*=[ \t]*+(?:'([^']*)'|"([^"\\]*)"|((?!["'])[^\\]*))""", re.ASCII
)
_EXPORT = re.compile(r"(?m)^[ \t]*export[ \t]+(?=\w)")
_COMMENT = re.compile(
    r"""(?m)^([ \t]*\w+[ \t]*=(?:[ \t]*(?:'[^'\n]*'|"[^"\n]*")|(?![ \t]*["']).*?))"""
    r"[^\S\n]+([#;].*)"
)
#: The blanks at both ends of a line and around its first `=`.
_EDGES = re.compile(r"^\s*(?:export\s+)?(?:\w+\s*=\s*)?|(?<!\s)\s+$")
#: Matches a comment that ends with a backslash. Before version 254, systemd takes the next line for
#: a part of such a comment.
_CONTINUED = re.compile(r"(?m)^[ \t]*[#;].*\\$")
_WHOLE_COMMENT = re.compile(r"(?m)^[ \t]*[#;](?:[^\\\n]|\\[\s\S])*")
_OLD_LINES = re.compile(
    r"(?m)^(ETCD_JOIN=(https://[^,\s]+:2380,?)+|# (/etc/pykvd/pykvd.conf of|Members find) .*)\n"
)
_CAUSES = {
    "^\ufeff": ", without a byte order mark",
    r"^export\s": ", without `export`",
    r"^[\w-]*-": "; the flag --a-b is the variable ETCD_A_B",
    r"\\": "; a backslash needs single quotes, and continues no line",
    r"""=\s*["']""": "; the value must end with the quote that begins it",
}
_VARIABLES = frozenset(map(variable_of, FLAGS))


def decode(data: bytes, source: object) -> str:
    """The text of a file as an editor saves it, without byte order mark, CR and `export`.

    Blanks that systemd does not know, such as no-break spaces, become spaces outside of values.
    """
    lines = re.split(r"\r+\n?|\n", user_text(data, source))
    return _EXPORT.sub("", "\n".join(map(_with_plain_blanks, lines)))


def _with_plain_blanks(line: str) -> str:
    return _EDGES.sub(lambda edge: re.sub(r"[^\S\t]", " ", edge[0]), line)


def typed(text: str, source: object) -> dict[str, tuple[str, str]]:
    """Return each variable's value, file and line, skipping the embedded copy of shared.conf."""
    own = _COPY.sub(lambda copy: "\n" * copy[0].count("\n"), text)
    if "\0" in own:
        number = own.partition("\0")[0].count("\n") + 1
        raise CommandError(f"{source}, line {number}: it has a zero byte: save the file as UTF-8")
    found = {}
    for name, value, at in _lines(_COMMENT.sub(r"\1", own), source):
        # systemd refuses the whole file if a value has a surrogate or a Unicode noncharacter.
        if any(
            "\ud800" <= x <= "\udfff" or "\ufdd0" <= x <= "\ufdef" or ord(x) & 0xFFFF >= 0xFFFE
            for x in value
        ):
            raise CommandError(f"{at}: the value is not valid UTF-8")
        found[name] = value, at
    return found


def parse(text: str, source: object) -> dict[str, str]:
    """The variables as systemd reads them; a name's last line counts. `source` is for errors."""
    text = _WHOLE_COMMENT.sub(lambda comment: "\n" * comment[0].count("\n"), text)
    return {name: value for name, value, _ in _lines(text, source)}


def _lines(text: str, source: object) -> Iterator[tuple[str, str, str]]:
    for number, line in enumerate(text.split("\n"), 1):
        place = f"{source}, line {number}"
        bare = _with_plain_blanks(line).strip()
        if found := _LINE.fullmatch(line.strip(" \t\r")):
            yield found[1], found[2] or found[3] or found[4] or "", place
        # Tolerate lines with unusual blanks, such as no-break spaces: earlier releases deployed
        # such lines, and systemd ignores them.
        elif bare and bare[0] not in "#;" and not _LINE.fullmatch(bare):
            cause = next((why for sign, why in _CAUSES.items() if re.search(sign, bare)), "")
            raise CommandError(f"{place}: expected NAME=VALUE or NAME='VALUE'{cause}")


def of_files(files: Mapping[str, bytes], source: object) -> Settings:
    """Return a member's settings, which are its variables and the contents of `FILES`."""
    variables = parse(streams.decode(files.get("pykvd.conf", b"")), f"{source}/pykvd.conf")
    return variables | {name: file_text(files[name]) for name in FILES if name in files}


def file_text(data: bytes) -> str:
    """The text of a host's file, such as backup.key, however an editor has encoded it."""
    # A backup key may also be its bare bytes, which can begin like a byte order mark.
    return streams.decode(data if len(data) == _KEY_BYTES else as_utf8(data))


def differing(one: Settings, other: Settings) -> set[str]:
    """Return the names of the settings whose values differ between the two mappings."""
    return {name for name, _ in one.items() ^ other.items()}


def describe(name: str, old: Settings, new: Settings) -> str:
    """Describe the change of one setting, leaving out values that may be secret."""
    if not name.startswith("ETCD_") or re.search("PASSWORD|USER|TOKEN$|DISCOVERY", name):
        return f"{name} differs"
    return f"{name}: {old.get(name, '(not set)')} -> {new.get(name, '(not set)')}"


def with_shared(data: bytes, shared: str, source: object) -> bytes:
    """Return a host's pykvd.conf with its copy of shared.conf updated; raise if it was edited."""
    text = decode(data, source)
    # In 0.5.0 the checksum covered the original line ends of shared.conf, so also try the text
    # without normalising it.
    copies = [found for each in (text, streams.decode(data)) if (found := _COPY.search(each))]
    if copies and all(found[2] != _checksum(found[1]) for found in copies):
        raise CommandError(
            f"{source} was edited between BEGIN and END: make that change in shared.conf or "
            "below END, and delete the lines from BEGIN to END"
        )
    typed(text, source)
    # Move trailing comments to lines of their own, because systemd would read them as values.
    shared, own = (_COMMENT.sub(r"\2\n\1", each) for each in (shared, _COPY.sub("", text)))
    shared, own = (_CONTINUED.sub(r"\g<0> #", each) for each in (shared, own))
    shared = shared.removesuffix("\n") + "\n"
    return streams.encode(_BEGIN + shared + _END.format(_checksum(shared)) + own)


def expecting_at_most(data: bytes, size: int) -> bytes:
    """Return a host's pykvd.conf in which its own ETCD_BOOTSTRAP_EXPECT is at most `size`."""
    line = rb"(?m)^(ETCD_BOOTSTRAP_EXPECT=)(\d+)$(?![\s\S]*^# END of the copy)"
    return re.sub(line, lambda found: b"%s%d" % (found[1], min(int(found[2]), size)), data)


def shared_of(text: str) -> str:
    """The copy of shared.conf inside a host's file; empty for a file of 0.4.0."""
    found = _COPY.search(text)
    return found[1].partition("\n")[2] if found else ""


def joined_hosts(text: str) -> set[str]:
    """Return the host names in the first, generated ETCD_JOIN line of a host's pykvd.conf."""
    line = re.search("(?m)^ETCD_JOIN=.*", text)
    return set(re.findall(r"https://\[?([^,\]]+)\]?:2380", line[0] if line else ""))


def has_copy(text: str) -> bool:
    """Whether a host's pykvd.conf embeds a copy of shared.conf, as those of 0.4.0 do not."""
    return bool(_COPY.search(text))


def _checksum(text: str) -> str:
    return hashlib.sha256(streams.encode(text)).hexdigest()[:8]


def split_old(texts: Mapping[str, str]) -> tuple[str, dict[str, str]]:
    """Split release 0.4.0's pykvd.conf files into their shared lines and each host's own."""
    texts = {host: "\n".join(map(_with_plain_blanks, x.split("\n"))) for host, x in texts.items()}
    values = [parse(text, f"pykvd.conf of {host}") for host, text in texts.items()]
    uneven = {name for each in values for name in differing(each, values[0])}
    parts = {
        host: _OLD_LINES.sub("", text).partition("# The same on all members.\n")
        for host, text in texts.items()
    }
    # Keep a variable out of shared.conf if the host-specific part of some pykvd.conf sets it too:
    # the later line overrides the earlier one, and moving it to shared.conf would change their
    # order.
    uneven |= {name for head, _, _ in parts.values() for name in parse(head, "")}
    lines = next(iter(parts.values()))[2].splitlines()
    shared = [line for line in lines if uneven.isdisjoint(parse(line, ""))]
    taken = parse("\n".join(shared), "").keys()
    own = {}
    for host, (head, _, tail) in parts.items():
        rest = (x for x in tail.splitlines() if x not in shared and taken.isdisjoint(parse(x, "")))
        own[host] = "\n".join([head.rstrip(), *rest, ""])
    return "\n".join([*shared, ""]), own


def fault(name: str, value: str) -> str:
    """Why a variable will not have the intended effect; empty if it is fine."""
    upper = name.upper()
    if name != upper and upper.startswith(("ETCD_", "PYKVD_", "AWS_", "AZURE_", "GOOGLE_")):
        return f"{name} has no effect in lower case: write {upper}"
    if f"ETCD_{upper}" in _VARIABLES:
        return f"{name} has no effect without its prefix: write ETCD_{upper}"
    if name.startswith("ETCD_") and name not in _VARIABLES:
        similar = "".join(f": did you mean {x}?" for x in get_close_matches(name, _VARIABLES, 1))
        return f"{name} is no setting that this release of pykvctl knows{similar}"
    if name.endswith(("_TO", "_FILE", "_DIR", "_OUTPUTS")) and value.startswith(("~", "$")):
        return f"{name} needs an absolute path: nothing expands {value[0]} here"
    if name == "ETCD_BACKUP_TO" and not re.match(r"$|/|\w+://", value):
        return (
            f"{name} would be a folder beside each member's data: give a URL such as "
            "s3://bucket/path, or mount a share on all hosts and give its absolute path"
        )
    return ""


def backup_keys(text: str) -> list[str]:
    """The keys in the text of a backup.key, without comments; the first one encrypts."""
    return re.sub(r"#[^\r\n]*", "", text).split()


def drops_backup_key(old: Settings, new: Settings) -> bool:
    """Whether the new settings lack the key with which the old ones encrypt backups."""
    had, has = (backup_keys(each.get("backup.key", "")) for each in (old, new))
    return bool(old.get("ETCD_BACKUP_TO") and had and had[0] not in has)


def data_directories(settings: Settings) -> str:
    """Name the directories that have a member's data, for a message."""
    data = settings.get("ETCD_DATA_DIR", "its data directory")
    return f"{data} and {log}" if (log := settings.get("ETCD_WAL_DIR")) else data
