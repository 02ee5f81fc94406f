"""The next step after a usual mistake, for pykvctl, the server and programs.

Errors keep etcd's texts, which scripts compare. So a hint is found by that text, and added to it.
"""

import re

#: Words that users mistake for pykvctl commands, each with the command that they mean.
_COMMANDS = {
    "delete|remove": "del KEY",
    "list|keys": "get '' --prefix --keys-only",
    "status": "endpoint status",
    "health": "endpoint health",
    "restore": "snapshot restore FILE",
    "save": "snapshot save FILE",
}
#: Flags of etcd's v2 client, and their replacements.
_V2_FLAGS = {
    "--peers|--endpoint": "--endpoints",
    "-o|--output": "--write-out",
    "-u|--username": "--user",
    "--cert-file": "--cert",
    "--key-file": "--key",
    "--ca-file": "--cacert",
    "--timeout": "--dial-timeout",
    "--total-timeout": "--command-timeout",
    "--no-sync": "no flag: the member list is never fetched",
    "-r|--recursive": "--prefix",
    "--quorum": "no flag: reads always use a quorum, unless --consistency=s",
}
#: The error text for a connection that closes right after its TLS handshake. pykvd checks a
#: certificate's names and revocation only after the handshake, when Python can no longer send a TLS
#: alert, so a refused client sees only the close.
AFTER_HANDSHAKE = (
    "right after the TLS handshake: the other end refuses our certificate, or is stopping"
)
TOO_SHORT = "this file is too short to be a snapshot: check its name, and how it was saved"
_UNITS = "a duration has a unit (ns, us, ms, s, m, h, d or w), as in 300ms, 1h30m or 7d"
#: Matches the error text that follows an option's name when its value is not a number.
_NO_NUMBER = r'(" flag: strconv|( is .*)?: parse error)'
#: Matches flags such as --port or --bind, by which other servers set their listening address and
#: which users may try with pykvd.
_PLACE = "(p|port|host|bind|listen|addr|address|bind-addr|listen-addr)"
_ADDRESS = r"([\w.:\[\]-]*:\d+)"
_SCHEME = r"a URL begins with http:// or https://, as in http://\1"

#: Maps patterns of error messages to hints, in which \1 is the pattern's group. The first match
#: counts.
HINTS = {
    # The next hints are for mistakes on pykvctl's command line.
    **{
        f'unknown command "({words})" for "pykvctl"': f"type `pykvctl {meant}`"
        for words, meant in _COMMANDS.items()
    },
    'unknown command "(del|delete|rm)" for "pykvctl member"': "type `pykvctl member remove ID`",
    r'for "pykvctl backup"\s+Its commands': (
        "to write a backup into a file, type `pykvctl snapshot save FILE`"
    ),
    r"unknown flag: --key-file\s[^']*'pykvctl (backup list) ": (
        r"\1 reads only the names of objects, and needs no key"
    ),
    r"unknown flag: --timeout\s[^']*'pykvctl (lock|elect) ": (
        r"\1 waits without a limit; `timeout 10m pykvctl \1 ...` limits the wait and the work "
        "together"
    ),
    **{
        rf"unknown (?:flag:|shorthand flag: '.' in) ({old})(?![\w-])": (
            rf"\1 is an etcd v2 flag; use {new}"
        )
        for old, new in _V2_FLAGS.items()
    },
    r"unknown shorthand flag: '[\d.]'": (
        "an argument that begins with a dash must follow --, as in `pykvctl put n -- -5`"
    ),
    "bad number of arguments$": "type `pykvctl watch KEY`, or `pykvctl watch PREFIX --prefix`",
    "unsupported output format": "the formats are simple, json, table, fields and protobuf",
    # The next hints are for invalid durations in flags, environment variables or a Config.
    rf"bad TTL \(|(?i:[-_]ttl){_NO_NUMBER}": (
        "give whole seconds, bare or with a unit: 90, 10m or 2d"
    ),
    r"unknown flag: --ttl\s[^']*'pykvctl lease grant ": (
        "the TTL is an argument, as in `pykvctl lease grant 10m`"
    ),
    r'bad lease ID \(.*parsing "(\d[\d.smhdw]*[smhw])"': (
        r"--lease takes the ID of a lease; for a key that expires, give --ttl \1"
    ),
    f"--days{_NO_NUMBER}": "give whole days: 90, 90d or 12w",
    f"(?i)cert.validity{_NO_NUMBER}": "give whole years of 365 days: 2 or 730d",
    rf"(?i)(heartbeat.interval|election.timeout|proxy.\w+.(wait|interval|timeout)){_NO_NUMBER}": (
        "give whole milliseconds, bare or with a unit: 500, 1.5s or 1d"
    ),
    f"(?i)[-_](time|timeout|interval|duration|after|every|lag){_NO_NUMBER}": _UNITS,
    "time: (invalid duration|missing unit|unknown unit)": _UNITS,
    # The next hints are for failed connections. Those about TLS name pykvctl's flags, which differ
    # from a server's.
    r"unknown service etcdserverpb\.(KV|Watch|Lease|Cluster|Maintenance|Auth)\b": (
        "this looks like a peer port (usually 2380): use the client port (usually 2379)"
    ),
    "remote error: tls: (bad|unknown|expired|revoked|unsupported) cert|refuses our certificate": (
        'if the other end refuses our certificate, its log says why: see "rejected connection"'
    ),
    r"dial tcp: address [\w./~][\w./~ -]*: missing port in address": (
        "there is no such directory, and an address needs a port, as in HOST:2379"
    ),
    "server preface: EOF": (
        "if this is a TLS port, use https:// and --cacert; if not, the server may be at its "
        "connection limit, or down behind a proxy"
    ),
    "authentication handshake failed: EOF": "if this is a plain-text port, use http://",
    "client certificate authentication failed": (
        "--peer-cert-allowed-cn or --peer-cert-allowed-hostname of this member does not allow the "
        "other's certificate"
    ),
    "authentication handshake failed: .*unknown authority": (
        "pass the CA of the server's certificate with --cacert"
    ),
    "server preface: .*certificate required": (
        "the server requires a client certificate: pass --cert and --key"
    ),
    f'parse "{_ADDRESS}": first path segment': _SCHEME,
    f"URL scheme must be .* unixs: {_ADDRESS}$": _SCHEME,
    # The next hints are for requests that the store refuses because of an alarm or its quota.
    r"(alarm:|Alarm\(s\): .*)CORRUPT": (
        "CORRUPT: members hold different data and refuse to work; find out which with `pykvctl "
        "endpoint hashkv --cluster`, and replace it; if the alarm stays, `pykvctl alarm disarm`"
    ),
    r"(alarm:|Alarm\(s\): .*)NOSPACE": (
        "NOSPACE: the store is at its quota and refuses writes; `pykvctl doctor` says whether "
        "history or keys must go; if the alarm then stays, `pykvctl alarm disarm`; the server's "
        "--auto-compaction-retention with --early-compaction keeps history from filling the store"
    ),
    r"(?s)database space exceeded(?!.*\n(way out|No room in the quota))": (
        "`pykvctl doctor` says what is full, and how to free space; if it is history, start the "
        "servers with --auto-compaction-retention and --early-compaction"
    ),
    # The next hints are for errors at the start of a server.
    f"flag provided but not defined: -(client-)?{_PLACE}$": (
        "host and port are given as two URLs, as in --listen-client-urls=http://127.0.0.1:3000 "
        "--advertise-client-urls=http://127.0.0.1:3000"
    ),
    f"flag provided but not defined: -peer-{_PLACE}$": (
        "host and port are given as two URLs, as in --listen-peer-urls=http://127.0.0.1:3001 "
        "--initial-advertise-peer-urls=http://127.0.0.1:3001"
    ),
    "is not a valid flag|--config is ignored": (
        "pass a configuration file with --config-file FILE; a switch takes its value as "
        "--flag=false"
    ),
    "listen tcp .*: address already in use": (
        "stop the process that has this port, or choose another: a second server needs its own "
        "--listen-client-urls, --advertise-client-urls, --listen-peer-urls and --data-dir"
    ),
    "data-dir .*: not a directory|: it is no directory": (
        "if this file is a snapshot, restore it first: "
        "`pykvctl snapshot restore FILE --data-dir DIR`"
    ),
    "^out of memory": "raise its limit (LimitDATA, LimitAS, ulimit -d, ulimit -v), or add memory",
    # The next hints are for errors while adding a member.
    "error validating peerURLs": (
        "pykvctl member add was left out or got another URL, or has printed other settings"
    ),
    "no peer has answered with the members": (
        "start those members, or correct their URLs in --initial-cluster; only if there is no "
        "cluster yet, start with --initial-cluster-state=new"
    ),
    "cannot reach the new member": (
        "its --initial-advertise-peer-urls must route to its --listen-peer-urls, through any "
        "firewall"
    ),
    "cluster ID mismatch": (
        "one of the two was first started without --initial-cluster-state=existing, or with "
        "another --initial-cluster or token, or from a backup. If it is new, stop it, move its "
        "data directory away, and start it with the settings that `pykvctl member add` prints"
    ),
    "the data-dir used by this member must be removed(?!;)": (
        "to rejoin it, move its data directory away and start it; without --join, with the "
        "settings that `pykvctl member add` prints"
    ),
    r"failed to publish|not serving after .*no leader: (\d+) of \1 ": (
        "a quorum of members must be running and able to reach this one: check that its "
        "--listen-peer-urls has the address and port of its --initial-advertise-peer-urls"
    ),
    # The next hints are for errors while restoring a snapshot.
    "not empty or could not be read$": (
        "name a new directory with --data-dir, or stop the server and add --replace, which sets "
        "its data aside"
    ),
    "seek .*: invalid argument$": TOO_SHORT,
    "required if --revision-bump": (
        "give neither flag to keep the history, or both --bump-revision N and --mark-compacted"
    ),
    'couldn\'t find local name "([^"]*)"': (
        r"correct --name, or list all members with their peer URLs, for example "
        r"--initial-cluster \1=http://localhost:2380"
    ),
    # The next hint is for a mistake in a program that embeds the server.
    "embedded server is not running$": "call its start(), or use it in a `with` block",
}

# The hints (advice to the user) below are not looked up by error text, because none identifies
# these mistakes. The code that detects a mistake adds its hint.
WAIT_FOR_SERVER = (
    "hint: to wait for a server that is starting, give the client wait_for_server=True, "
    "or its URL the parameter wait_for_server=true"
)
REPLACE_CLIENT = (
    "uninstall that, and run `pip install .` in a checkout of pykvd (the pykvd on PyPI is an "
    "unrelated package)"
)
FROM_BACKUP = "for data from before the last compaction, see `pykvctl backup restore --into`"
USE_OPEN = "for a directory, use pykvd.open(path)"
ONE_VALUE = "only the first word after the key was stored: put quotes around a value with spaces"
USE_PREFIX = (
    "/ and * are literal characters; for all keys with this prefix, type `pykvctl {} --prefix`"
)


def hint_for(message: str) -> str:
    """Return the advice to the user that fits an error message; empty if there is none."""
    for pattern, hint in HINTS.items():
        if found := re.search(pattern, message, re.MULTILINE):
            return found.expand(hint)
    return ""


def with_hint(message: str, hint: str = "") -> str:
    """Append advice for the user to an error message: `hint`, or else the match in `HINTS`."""
    hint = hint or hint_for(message)
    return f"{message}; hint: {hint}" if hint and hint not in message else message


def hint_field(message: str) -> dict[str, str]:
    """Return the advice for an error message as the log field `hint`; empty without advice."""
    return {"hint": hint} if (hint := hint_for(message)) else {}


def note_hint(error: BaseException) -> None:
    """Attach any matching advice to an exception as a note, leaving its message unchanged."""
    if hint := hint_for(str(error)):
        error.add_note(f"hint: {hint}")


def unarchived(directory: str, reason: str) -> str:
    """Say that the backup archive of a server that has stopped may lack its last changes."""
    return (
        f"the archive may lack the last changes of {directory}: {reason}; keep the directory, "
        "and its next start archives them"
    )
