"""The files of other programs: `etcdctl get -w json` and `consul kv export`."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field

from pykvctl.tasks.filetext import KeyFileError, Pair, Tokens, from_base64

#: Matches the start of etcdctl's JSON, but not a JSON export of pykvctl that has a key named
#: `header`. `count` comes first in a file that went through `jq --sort-keys`.
ETCDCTL = re.compile(
    r'\{\s*("count"\s*:\s*\d+\s*,\s*)?("header"\s*:\s*\{(?!\s*"base64")|"kvs"\s*:\s*\[)'
)


@dataclass
class Dump:
    """Reads a dump made by etcdctl or Consul, and notes what the import leaves out."""

    with_leased: bool = False
    #: Whether the user has given --format, in which case a file that looks suspicious is accepted.
    named: bool = False
    leased: int = 0
    flagged: int = 0
    #: Whether etcdctl's response had only a part of the keys, as with `--limit`.
    partial: bool = False
    #: For each warning, the lines where YAML reads a character such as `&` as syntax although it
    #: may be meant as text.
    doubts: dict[str, list[int]] = field(default_factory=dict)

    def note(self, doubt: str, line: int) -> None:
        """Record that the warning `doubt` applies to a line of the imported file."""
        self.doubts.setdefault(doubt, []).append(line)

    def warnings(self) -> Iterator[str]:
        """Yield warnings about what the import left out; call this after reading the whole file."""
        if self.leased:
            yield f"keys with a lease were left out: {self.leased}; --with-leased imports them"
        if self.flagged:
            yield f"keys whose Consul flags were dropped: {self.flagged}"
        if self.partial:
            yield "the file has only a part of the keys that etcdctl found"
        for doubt, (first, *others) in self.doubts.items():
            more = f" and {len(others)} more" if others else ""
            yield f"line {first}{more}: {doubt}; if it is text, put the value into quotes"

    def etcdctl(self, tokens: Tokens) -> Iterator[Pair]:
        """Yield the pairs of etcdctl's JSON response, or of several appended to one file."""
        while first := tokens.take():
            if first != "{":
                raise tokens.unexpected(first, "{")
            yield from self._response(tokens)

    def _response(self, tokens: Tokens) -> Iterator[Pair]:
        seen = values = 0
        count = b""
        for name in tokens.names():
            if name == "header":
                tokens.record(tokens.take())
            elif name == "more":
                if tokens.data() == b"true":
                    self.partial = True
            elif name == "count":
                count = tokens.data()
            elif name == "kvs":
                tokens.expect("[")
                for first in tokens.items("]"):
                    record = tokens.record(first)
                    line = tokens.line
                    seen += 1
                    if "value" in record:
                        values += 1
                    key = record.get("key", "")
                    value = record.get("value", "")
                    if record.get("lease", 0) in (0, "0") or self.with_leased:
                        yield Pair(from_base64(key, line), from_base64(value, line), line)
                    else:
                        self.leased += 1
            else:
                raise tokens.unexpected(name, "header, kvs, more or count")
        if count not in {b"", b"%d" % seen}:
            self.partial = True
        # etcdctl omits empty values, so only the user can tell a dump of empty values from one made
        # with --keys-only.
        if seen and not values and not self.named:
            text = "no key has a value, as after --keys-only; --format etcdctl imports empty values"
            raise KeyFileError(tokens.line, text)

    def consul(self, tokens: Tokens) -> Iterator[Pair]:
        """Yield the pairs of `consul kv export`, or of Consul's `/v1/kv/?recurse`.

        The latter writes its field names with capitals.
        """
        tokens.expect("[")
        for first in tokens.items("]"):
            record = {name.lower(): each for name, each in tokens.record(first).items()}
            key = record.get("key")
            line = tokens.line
            # Require the fields of Consul's export. Without `flags` the file may be a list of plain
            # text values, which would be garbled: `blue` is valid base64.
            if not (isinstance(key, str) and "value" in record):
                raise KeyFileError(line, 'expected "key" and "value", as in Consul\'s export')
            if not ("flags" in record or self.named):
                text = 'Consul\'s export has "flags"; if the values are base64, add --format consul'
                raise KeyFileError(line, text)
            if record.get("flags"):
                self.flagged += 1
            value = b"" if record["value"] is None else from_base64(record["value"], line)
            try:
                name = key.encode()
            except UnicodeError:
                raise KeyFileError(line, "bad string: half of a surrogate pair") from None
            yield Pair(name, value, line)
        tokens.expect("")
