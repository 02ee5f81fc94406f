"""Prints hints about what to do next on standard error, only if that is a terminal."""

from collections.abc import Iterable

from pykvctl.terminal.streams import Streams

_ALARMS = {
    "NOSPACE": "the store is at its quota and refuses writes; `pykvctl doctor` says whether "
    "`pykvctl defrag --cluster` is enough, or history or keys must go first; if the alarm then "
    "stays, `pykvctl alarm disarm`",
    "CORRUPT": "members hold different data and refuse to work; find out which with `pykvctl "
    "endpoint hashkv --cluster`, and replace it; if the alarm stays, `pykvctl alarm disarm`",
}

_TLS = {
    "server preface: EOF": "if this is a TLS port, use https:// and --cacert",
    "handshake failed: EOF": "the server does not speak TLS here; use http://",
    "unknown authority": "name the CA of the server's certificate with --cacert",
    "certificate required": "the server asks for a client certificate: --cert and --key",
}

#: Flags of etcd's v2 client, and their replacements.
_FLAGS = {
    "--peers": "--endpoints",
    "--endpoint": "--endpoints",
    "-o": "--write-out",
    "--output": "--write-out",
    "-u": "--user",
    "--username": "--user",
    "--cert-file": "--cert",
    "--key-file": "--key",
    "--ca-file": "--cacert",
    "--timeout": "--dial-timeout",
    "--total-timeout": "--command-timeout",
    "--no-sync": "nothing: the member list is never fetched",
    "--recursive": "--prefix",
    "-r": "--prefix",
    "--quorum": "nothing: reads always use a quorum, unless --consistency=s",
}


def hint(streams: Streams, text: str) -> None:
    """Print a hint."""
    if streams.stderr.isatty():
        streams.error_line(f"hint: {text}")


def hint_alarms(streams: Streams, texts: Iterable[str]) -> None:
    """Print advice for each alarm that is named in one of the texts."""
    told = " ".join(texts)
    for name, text in _ALARMS.items():
        if name in told:
            hint(streams, f"{name}: {text}")


def hint_tls(streams: Streams, reasons: Iterable[str]) -> None:
    """Print advice if the reasons why servers were not reached look like the wrong protocol."""
    told = "\n".join(reasons)
    for sign, text in _TLS.items():
        if sign in told:
            hint(streams, text)


def hint_flags(streams: Streams, words: Iterable[str]) -> None:
    """Print the replacements of the flags of v2 among the words."""
    for word in words:
        instead = _FLAGS.get(word.partition("=")[0])
        if instead:
            hint(streams, f"{word.partition('=')[0]} is of etcd v2; now it is {instead}")
            return
