"""The configuration file: YAML (and so JSON) with the flags' names as keys."""

from __future__ import annotations

import difflib
import re
from typing import TYPE_CHECKING, Final, NamedTuple

import yaml

from pykvd.common.files.directories import path_meant
from pykvd.common.files.oserrors import reason
from pykvd.common.files.text import text_of
from pykvd.common.logs import get_logger
from pykvd.config.catalog import FLAGS, Flag, Settings
from pykvd.config.errors import ConfigError
from pykvd.config.yaml_values import convert, is_swallowed, is_unset, lacks_unit

if TYPE_CHECKING:
    from collections.abc import Iterator

_log = get_logger("config")

Keys = tuple[str, ...]
#: Go's YAML library is a port of libyaml, which PyYAML lacks on platforms without wheels.
_Loader: Final[type[yaml.SafeLoader]] = getattr(yaml, "CSafeLoader", yaml.SafeLoader)

#: Matches a line of an environment file for systemd or a shell, which users mistake for a
#: configuration file.
_VARIABLE: Final = re.compile(r"^[ \t]*(export[ \t]+)?ETCD_[A-Z0-9_]+=", re.MULTILINE)
#: Matches the keys about TLS and auth. A mistake in such a key is an error, because ignoring the
#: key could leave the server open.
_SECURITY: Final = re.compile(
    r"tls|ssl|cert|crl|cipher|secur|auth(?!ors?\b)|passw|bcrypt|jwt|(ca|key).?file|allowed|whitelist",
    re.IGNORECASE,
)
#: How deeply lists and mappings may nest; etcd's own files need two levels.
_DEPTH_MAX: Final = 100
_PEER: Final = "peer-transport-security"


def _all_keys() -> dict[Keys, Flag]:
    """Map each accepted key of a file to its flag; TLS and auth flags also by their own name."""
    flags = list(FLAGS.values())
    keys: dict[Keys, Flag] = {
        (flag.name,): flag for flag in flags if _SECURITY.search(str((flag.name, flag.file_path)))
    }
    # Also accept keys with the prefix "peer-" inside the section of peer security, as etcd's older
    # sample files have them.
    keys |= {(_PEER, flag.name): flag for flag in flags if flag.name.startswith("peer-")}
    return keys | {tuple(map(str.lower, flag.file_path)): flag for flag in flags if flag.file_path}


_KEYS: Final = _all_keys()
_SECTIONS: Final = frozenset(keys[:depth] for keys in _KEYS for depth in range(1, len(keys)))


class _FileEntry(NamedTuple):
    """One value in the configuration file, with its path of keys as written, and its line."""

    keys: Keys
    line: int
    value: yaml.Node
    has_anchor: bool

    @property
    def name(self) -> str:
        return ".".join(self.keys)

    @property
    def lowered(self) -> Keys:
        """The entry's keys in lower case, because etcd's YAML decoder ignores case."""
        return tuple(map(str.lower, self.keys))

    def error(self, path: str, problem: str) -> ConfigError:
        return ConfigError(f"{path}, line {self.line}: {self.name}: {problem}")


def read_file(path: str) -> Settings:
    """Read the options in a file.

    As in etcd an unknown key is ignored, and of a key that is given twice the last value counts;
    both are logged. Raises ConfigError instead if the key is about TLS or auth, and if the file
    cannot be read, is not YAML or has a wrong value.
    """
    settings: Settings = {}
    given: dict[str, _FileEntry] = {}
    entries = _load(path)
    last = {entry.keys: entry for entry in entries}
    for entry in entries:
        flag = _KEYS.get(entry.lowered)
        if flag and is_swallowed(entry.value):
            text = "YAML does not take a word that begins with & or ! as text: put it into quotes"
            _log.warn(text, key=entry.name, path=path, line=entry.line)
        if flag is None:
            _report_unknown(path, entry)
        elif not is_unset(flag, entry.value):
            try:
                value = convert(flag, entry.value)
            except ValueError as error:
                if entry is not last[entry.keys]:
                    _report_twice(path, entry, last[entry.keys])
                    continue
                raise entry.error(path, str(error)) from None
            if lacks_unit(flag, entry.value):
                text = "a duration without a unit counts nanoseconds: add one, as in 30s or 1h"
                _log.warn(text, key=entry.name, path=path, line=entry.line)
            if settings.get(flag.name, value) != value:
                _report_twice(path, given[flag.name], entry)
            settings[flag.name] = value
            given[flag.name] = entry
    return settings


def _load(path: str) -> list[_FileEntry]:
    # libyaml refuses a tab even before a comment or on an empty line, where editors leave them.
    text = re.sub(r"(?m)^ *\t[ \t]*(?=#|\r?$)", "", _read_text(path))
    try:
        entries = _parse(path, text)
    except ConfigError:
        if not _VARIABLE.search(text):
            raise
    else:
        if not any(_VARIABLE.match(entry.name) for entry in entries):
            return entries
    raise ConfigError(
        f"{path} holds environment variables and is not a YAML file: name it in systemd's "
        f"EnvironmentFile=, or run `set -a; . {path}; set +a` before the start"
    )


def _parse(path: str, text: str) -> list[_FileEntry]:
    try:
        _check_depth(text)
        loader = _Loader(text)
        document = loader.get_node() if loader.check_node() else None
        if isinstance(document, yaml.MappingNode):
            entries = list(_entries(loader, document, (), text))
        elif document is None or document.tag.endswith(":null"):
            entries = []
        else:
            raise ConfigError(f"{path}: expected lines of the form `key: value`")
        _report_rest(path, text, document.end_mark.index if document else len(text))
        return entries
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        raise ConfigError(f"{path}, line {line}: invalid YAML: {_problem(error, text)}") from None
    except yaml.reader.ReaderError as error:
        line = text.encode().count(b"\n", 0, error.position) + 1
        raise ConfigError(f"{path}, line {line}: invalid YAML: {error.reason}") from None
    except RecursionError:
        raise ConfigError(f"{path}: invalid YAML: it is nested too deeply") from None


def _problem(error: yaml.MarkedYAMLError, text: str) -> str | None:
    """Return PyYAML's description of an error, or a plainer one where that hides the cause."""
    if error.problem_mark and text.startswith("\t", error.problem_mark.index):
        return "indent with blanks, not tabs"
    return "an anchor is defined twice" if error.problem == "second occurrence" else error.problem


def _check_depth(text: str) -> None:
    """Raise RecursionError at deep nesting, where the loader's C code would overflow the stack."""
    depth = 0
    for event in yaml.parse(text, _Loader):
        if isinstance(event, yaml.DocumentEndEvent):
            return
        if isinstance(event, yaml.CollectionEndEvent):
            depth -= 1
        elif isinstance(event, yaml.CollectionStartEvent):
            depth += 1
            if depth > _DEPTH_MAX:
                raise RecursionError


def _report_rest(path: str, text: str, end: int) -> None:
    """Like etcd, ignore what follows the first document, unless it is about TLS or auth."""
    lines = enumerate(text[end:].splitlines(), text.count("\n", 0, end) + 1)
    keys = {number: re.split("[#:]", line)[0].strip(" \t.-") for number, line in lines}
    for number, key in keys.items():
        if _SECURITY.search(key):
            problem = "a key about TLS or auth follows the end of the first YAML document"
            raise ConfigError(f"{path}, line {number}: {problem}")
    if ignored := [number for number, key in keys.items() if key]:
        _log.warn("ignored what follows the first YAML document", path=path, line=ignored[0])


def _read_text(path: str) -> str:
    try:
        with open(path_meant(path), "rb") as file:
            data = file.read()
    except OSError as error:
        verb = "read" if isinstance(error, IsADirectoryError) else "open"
        raise ConfigError(f"{verb} {path}: {reason(error)}") from None
    except ValueError as error:
        raise ConfigError(f"open {path!r}: {error}") from None
    try:
        text = text_of(data)
        text.encode()
    except UnicodeEncodeError as error:
        line = text.count("\n", 0, error.start) + 1
        raise ConfigError(f"{path}, line {line}: unknown encoding: save it as UTF-8") from None
    except UnicodeDecodeError:
        raise ConfigError(f"{path}: unknown encoding: save it as UTF-8") from None
    return text


def _entries(
    loader: yaml.SafeLoader, mapping: yaml.MappingNode, above: Keys, text: str
) -> Iterator[_FileEntry]:
    """Yield the values of a YAML mapping and of its known sections, in the file's order."""
    own = list(mapping.value)
    loader.flatten_mapping(mapping)
    # Keys that `<<` merges into the mapping come first. They are meant to be overridden, so an
    # overridden one does not count as given twice.
    last = {str(pair[0].value): pair for pair in mapping.value}
    for pair in mapping.value:
        key, value = pair
        if pair in own or pair is last[str(key.value)]:
            name = key.value if isinstance(key, yaml.ScalarNode) else "?"
            has_anchor = text.startswith("&", value.start_mark.index)
            entry = _FileEntry((*above, name), key.start_mark.line + 1, value, has_anchor)
            if entry.lowered in _SECTIONS and isinstance(value, yaml.MappingNode):
                yield from _entries(loader, value, entry.keys, text)
            else:
                yield entry


def _report_unknown(path: str, entry: _FileEntry) -> None:
    is_empty = entry.value.tag.endswith(":null") or not entry.value.value
    if entry.lowered in _SECTIONS:
        if is_empty:
            return
        raise entry.error(path, "expected indented lines of the form `key: value` below it")
    similar = _similar(entry.lowered)
    # The keys below a mistyped section name would be ignored with it, so also check whether any of
    # them is about TLS or auth. A section that only serves as a template for YAML's merge key `<<`
    # is exempt.
    inner = entry.value.value if isinstance(entry.value, yaml.MappingNode) else ()
    names = (entry.name, similar, *(str(key.value) for key, _ in inner))
    is_template = entry.name.startswith(("x-", ".")) or (
        entry.has_anchor and bool(inner) and not similar
    )
    # Text that was pasted from a web page may be indented with no-break spaces, which YAML takes as
    # a part of the key.
    is_pasted = entry.keys[-1][:1].isspace()
    is_harmless = is_empty or is_template or (is_pasted and entry.value.value == "false")
    if not is_harmless and any(map(_SECURITY.search, names)):
        hint = f"; did you mean {similar}?" if similar else ""
        hint = "; indent it with plain blanks" if is_pasted else hint
        raise entry.error(path, f"unknown key about TLS or auth{hint}")
    hints = {"did_you_mean": similar} if similar else {}
    _log.warn("ignored an unknown key", key=entry.name, **hints, path=path, line=entry.line)


def _similar(keys: Keys) -> str:
    """Return the known key most like a mistyped one, from its section or else the top level."""
    for above in dict.fromkeys((keys[:-1], ())):
        known = sorted(each[-1] for each in (*_KEYS, *_SECTIONS) if each[:-1] == above)
        if found := difflib.get_close_matches(keys[-1], known, n=1, cutoff=0.75):
            return ".".join((*above, *found))
    return ""


def _report_twice(path: str, first: _FileEntry, second: _FileEntry) -> None:
    if _SECURITY.search(second.name):
        raise second.error(path, f"line {first.line} gives another value; remove one of them")
    lines = [first.line, second.line]
    _log.warn("a key is given twice; the last counts", key=second.name, path=path, lines=lines)
