"""Checks of how the members are set up: syncs, certificates, releases, flags, auth and TLS."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from pykvd.doctor.facts import Facts, MemberFacts
from pykvd.doctor.findings import DAY_S, Finding, Severity, names, span
from pykvd.doctor.listeners import is_public

CERTIFICATE_WARNING_S = 14 * DAY_S
#: The folders in the data directory that hold the certificates which these flags generate.
_GENERATED = {"auto-tls": "fixtures/client", "peer-auto-tls": "fixtures/peer"}
#: The ending of a connection error if the other side's chain has an expired certificate.
_EXPIRED = "x509: certificate has expired"
_REPLACE = "replace the file; it is read again without a restart"


class _End(NamedTuple):
    """A certificate's expiry in seconds since the epoch, with the texts for a warning about it."""

    expires: float
    certificate: str
    advice: str
    detail: str = ""


def durability(facts: Facts) -> Iterator[Finding]:
    """Report members that acknowledge writes before those are on their disk."""
    if unsafe := [each for each in facts.members if each.metrics.value("pykvd_unsafe_no_fsync")]:
        text = f"no syncs on {names(unsafe)}: a power failure loses acknowledged writes"
        yield Finding(Severity.WARNING, text, "restart without `--unsafe-no-fsync`")


def certificates(facts: Facts) -> Iterator[Finding]:
    """Report TLS files that cannot be loaded, and certificates in use that expire soon."""
    for member in facts.members:
        yield from _failed_reloads(member)
    unexamined = [each for each in (*facts.members, *facts.silent) if each.fails_tls]
    for member in unexamined:
        if member.error.endswith(_EXPIRED):
            text = f"the certificate of {member.name} or of its CA has expired"
            yield Finding(Severity.CRITICAL, text, _REPLACE)
    ends = sorted(end for member in facts.members for end in _ends(member))
    for end in ends:
        if (seconds := end.expires - facts.now) < CERTIFICATE_WARNING_S:
            severity = Severity.WARNING if seconds > 0 else Severity.CRITICAL
            yield Finding(severity, f"{end.certificate} {_expiry(seconds)}{end.detail}", end.advice)
    clients = _client_certificates(facts)
    for name, seconds in clients.items():
        if seconds < CERTIFICATE_WARNING_S:
            text = f'the certificate of the client "{name}" {_expiry(seconds)}'
            yield Finding(Severity.WARNING, text, "give that client a new one, and restart it")
    first = min([*(end.expires - facts.now for end in ends), *clients.values()], default=0)
    # Do not report the certificates as fine if a member could not be examined: if its TLS handshake
    # fails, its certificates are the likeliest to be bad.
    if first >= CERTIFICATE_WARNING_S and not unexamined:
        yield Finding(Severity.OK, f"the first certificate {_expiry(first)}")


def _failed_reloads(member: MemberFacts) -> Iterator[Finding]:
    samples = member.metrics.each("pykvd_tls_reload_failed")
    flags = [f"--{labels.get('flag', '')}" for labels, failed in samples if failed]
    advice = f"the log of {member.name} says why; correct the files, which needs no restart"
    lists = [flag for flag in flags if flag.endswith("crl-file")]
    for flag in lists:
        text = f"{member.name} cannot load {flag}, and so refuses every certificate"
        yield Finding(Severity.CRITICAL, text, advice)
    if others := [flag for flag in flags if flag not in lists]:
        text = f"{member.name} cannot load the changed {', '.join(others)}"
        text += ": it still uses the former files, and would not start again"
        yield Finding(Severity.WARNING, text, f"{advice}; a new certificate needs its key")


def _ends(member: MemberFacts) -> Iterator[_End]:
    """Yield for each TLS flag of a member the first certificate expiry that breaks connections."""
    files = defaultdict(list)
    for labels, expires in member.metrics.each("pykvd_certificate_expiry_timestamp_seconds"):
        files[labels.get("flag", "").removeprefix("--")].append(expires)
    needed_cas = member.metrics.each("pykvd_needed_ca_expiry_timestamp_seconds")
    for flag, dates in files.items():
        which = f"the certificate in --{flag} of {member.name}"
        advice = _advice(flag, member)
        needed = [
            _End(expires, which, advice, f': the CA "{labels.get("subject", "")}" is in use')
            for labels, expires in needed_cas
            if labels.get("flag") == flag
        ]
        # Choose the expiry date that matters for this file. If the member's metrics name the CAs in
        # use, it is the earliest of theirs. Otherwise, in a file of trusted CAs it is the latest
        # date, since after a rotation the file may still hold an old, unused CA. In any other file
        # it is the earliest.
        decisive = max(dates) if "trusted-ca" in flag else min(dates)
        yield min(needed, default=_End(decisive, which, advice))


def _advice(flag: str, member: MemberFacts) -> str:
    if flag not in _GENERATED:
        return _REPLACE
    return (
        f"restart {member.name}, which then generates a new certificate; if pykvd did not generate "
        f"this one, first delete {_GENERATED[flag]} in its data directory"
    )


def _client_certificates(facts: Facts) -> dict[str, float]:
    """The seconds until each client's certificate expires, by the client's Common Name."""
    found: dict[str, float] = {}
    for each in facts.members:
        for labels, end in each.metrics.each("pykvd_client_certificate_expiry_timestamp_seconds"):
            name = facts.client_name(labels.get("common_name", ""))
            left = end - facts.now
            found[name] = min(left, found.get(name, left))
    return found


def _expiry(seconds: float) -> str:
    return f"expires in {span(seconds)}" if seconds > 0 else f"expired {span(-seconds)} ago"


def drift(facts: Facts) -> Iterator[Finding]:
    """Report flags, files and keys that all members should share, but do not."""
    flags: dict[str, dict[str, list[MemberFacts]]] = defaultdict(lambda: defaultdict(list))
    for each in facts.members:
        for flag, value in each.settings.items():
            flags[flag][value].append(each)
    for flag, values in flags.items():
        if len(values) > 1:
            groups = ", ".join(f"{value} ({names(them)})" for value, them in values.items())
            advice = "give all members the same value, and restart one at a time"
            if flag.endswith("-file"):
                advice = "give all members the same file; only adding the flag needs a restart"
            yield Finding(Severity.WARNING, f"--{flag} differs: {groups}", advice)
    yield from _differing_keys(facts)


def _differing_keys(facts: Facts) -> Iterator[Finding]:
    """Name the members whose JWT or backup key differs, beginning with the odd one out."""
    by_id = {each.id: each for each in facts.members}
    flags: dict[str, set[frozenset[str]]] = defaultdict(set)
    for each in facts.members:
        for labels, differs in each.metrics.each("pykvd_peer_key_differs"):
            if differs and labels.get("To") in by_id:
                flags[labels.get("flag", "")].add(frozenset((each.id, labels["To"])))
    for flag, pairs in flags.items():
        while pairs:
            differences = Counter(member for pair in pairs for member in pair)
            odd = max(by_id, key=differences.__getitem__)
            others = [each for each in facts.members if {odd, each.id} in pairs]
            text = f"{by_id[odd].name} has loaded another key for --{flag} than {names(others)}"
            advice = "give all members the same key, and restart those that have loaded another"
            yield Finding(Severity.WARNING, text, advice)
            pairs.difference_update([pair for pair in pairs if odd in pair])


def setup(facts: Facts) -> Iterator[Finding]:
    """Report that auth is off although `pykvctl init` or v2 auth counts on it."""
    if any(each.metrics.value("pykvd_setup_unfinished") for each in facts.members):
        text = "the set-up is not finished: auth is off, so applications get no access or root's"
        advice = "restore the backup if these hosts replace others; otherwise `pykvctl auth init`"
        yield Finding(Severity.WARNING, text, advice)
    if any(each.metrics.value("pykvd_v2_unprotected") for each in facts.members):
        text = "v2 auth is on and v3 auth is off: any v3 client can read and change the v2 keys"
        advice = "give your v3 clients users, and run `pykvctl auth init`"
        yield Finding(Severity.WARNING, text, advice)


def releases(facts: Facts) -> Iterator[Finding]:
    """Report members that run different releases."""
    running = defaultdict(list)
    for each in facts.members:
        if each.release:
            running[each.release].append(each)
    if len(running) > 1:
        groups = (f"{release} ({names(them)})" for release, them in sorted(running.items()))
        text = f"mixed releases: {', '.join(groups)}"
        yield Finding(Severity.WARNING, text, "finish the upgrade, one member at a time")


def level(facts: Facts) -> Iterator[Finding]:
    """Report members whose --hold-level keeps new features off to allow a downgrade.

    That is usual only for a while after an upgrade.
    """
    if held := [each for each in facts.members if each.metrics.value("pykvd_feature_level_held")]:
        now = max(each.metrics.value("pykvd_feature_level") or 1 for each in held)
        text = f"the feature level is held at {now:.0f} by {names(held)}"
        advice = "remove `--hold-level` or `hold_level=True` once you need no rollback"
        advice += "; `pykvd.open` also holds it while programs of an older release run"
        yield Finding(Severity.NOTE, text, advice)


def exposure(facts: Facts) -> Iterator[Finding]:
    """Report that auth or TLS is off where other machines can reach a member."""
    clients = [url for each in facts.members for url in each.member.clientURLs]
    clients += facts.urls
    peers = [url for each in facts.members for url in each.member.peerURLs]
    listeners = [each.listeners for each in facts.members]
    unprotected = []
    if facts.protected is False:
        # That may have been found at a plain port, which says nothing of those with TLS.
        unprotected += [
            url
            for url in clients
            if not any(each.checks_certificates_at(url) for each in listeners)
        ]
    for each in listeners:
        unprotected += each.unprotected
        clients += each.clients
        peers += each.peers
    if url := next(filter(is_public, unprotected), None):
        text = f"auth is off: anyone who reaches {url} can read and write"
        yield Finding(Severity.WARNING, text, "`pykvctl user add root`, `pykvctl auth enable`")
    for urls, kind, flag in ((clients, "clients", ""), (peers, "peers", "peer-")):
        if plain := [url for url in urls if url.startswith("http://") and is_public(url)]:
            advice = f"use https URLs, with `--{flag}cert-file` and `--{flag}key-file`"
            yield Finding(Severity.WARNING, f"TLS is off for {kind} at {plain[0]}", advice)
