"""The output of the snapshot commands, without what differs from etcdctl's."""

import json
import re

from tests.integration.pykvctl.transcript import Outcome

#: Fields of log lines that name files of etcd, or that only one of the two tells.
OTHER_FIELDS = ("snap-dir", "initial-memory-map-size", "local-member-id")


def comparable(outcome: Outcome) -> Outcome:
    """What the two programs have in common: hashes, sizes and the look of log lines differ."""
    stdout = [
        re.sub(r"^(?:│|\|) +[0-9a-f]{1,8} (?:│|\|)( +5 ).*", r"| HASH |\1| KEYS | SIZE |", line)
        for line in map(without_version, outcome.stdout)
        if line and not line.startswith(("+-", "┌", "├", "└"))
    ]
    stdout = [re.sub(r"^[0-9a-f]{1,8}, 5, \d+, \d+ kB$", "HASH, 5, N, S", s) for s in stdout]
    stdout = [
        re.sub(r'("(?:hash|totalKey|totalSize|Hash|Keys|Size)" ?: ?)\d+', r"\1N", s) for s in stdout
    ]
    stderr = [message(line) for line in outcome.stderr if line and "Deprecated: " not in line]
    stderr = [re.sub(r"\[[\d ]+\]", "[DIGEST]", line) for line in stderr]
    stdout = [re.sub(r"[│| ]+", " ", line) for line in stdout]
    return Outcome(stdout, [line for line in stderr if "resolved URL" not in line], outcome.status)


def without_version(line: str) -> str:
    """A line of `snapshot status` without the storage version, which 3.6 has added."""
    return re.sub(r', 3\.6\.0$|,"version":"3\.6\.0"|^"Version" : 3\.6\.0$| VERSION \|$', "", line)


def message(line: str) -> str:
    """Message and fields of a log line of either kind; other lines as they are."""
    if line.startswith("{"):
        fields = json.loads(line)
        text = fields.pop("msg")
        for name in ("level", "ts", "caller"):
            del fields[name]
    elif "\tinfo\t" in line:
        text, *rest = line.split("\t")[3:]
        fields = json.loads(rest[0]) if rest else {}
    else:
        return line
    return f"{text} {[pair for pair in fields.items() if pair[0] not in OTHER_FIELDS]}"
