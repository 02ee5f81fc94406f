"""Checks the list of --initial-cluster, and derives the IDs of the cluster and its members."""

from collections.abc import Mapping, Sequence

from pykvd.config.urls import URL
from pykvd.config.values import quote
from pykvd.server.forming.peer_urls import missing_from, spelled
from pykvd.store.datadir.founding import Bootstrap, Identity
from pykvd.store.membership import Member, cluster_id, member_id


class BootstrapError(Exception):
    """The configuration does not describe a cluster that this member can bootstrap or join."""


def new_cluster(name: str, named: Mapping[str, Sequence[URL]], token: str) -> Bootstrap:
    """Make the bootstrap state of member `name`; the cluster is the same on all members."""
    members = [
        Member(member_id(sorted_texts(urls), token), "", sorted_texts(urls))
        for urls in named.values()
    ]
    own = member_id(sorted_texts(named[name]), token)
    identity = Identity(own, cluster_id(member.id for member in members))
    names = {str(url): each for each, urls in named.items() for url in urls}
    return Bootstrap(identity, members, joining=False, names=names)


def sorted_texts(urls: Sequence[URL]) -> tuple[str, ...]:
    """Return URLs in the form in which a member stores them."""
    return tuple(sorted(str(url) for url in urls))


def check_named(
    name: str,
    named: Mapping[str, Sequence[URL]],
    advertised: Sequence[URL],
    addresses: Mapping[str, frozenset[str]],
) -> None:
    """Check that the list has the member `name` with its URLs, and no URL twice.

    `addresses` are those of host names. Raises BootstrapError with etcd's words.
    """
    if name not in named:
        raise BootstrapError(
            f"couldn't find local name {quote(name)} in the initial cluster configuration"
        )
    urls = [url for each in named.values() for url in each]
    if len(set(map(spelled, urls))) < len(urls):
        pairs = sorted(f"{each}={url}" for each, own in named.items() for url in own)
        raise BootstrapError(f"initial cluster {','.join(pairs)} has duplicate url")
    _check_advertised(name, advertised, named[name], addresses)


def _check_advertised(
    name: str,
    advertised: Sequence[URL],
    listed: Sequence[URL],
    addresses: Mapping[str, frozenset[str]],
) -> None:
    texts = sorted_texts(advertised)
    missing = [f"{name}={url}" for url in sorted(missing_from(listed, advertised, addresses))]
    if missing:
        raise BootstrapError(
            f"--initial-cluster has {','.join(missing)} but missing from "
            f"--initial-advertise-peer-urls={','.join(texts)} "
            f"({_difference(texts, sorted_texts(listed))})"
        )
    unlisted = sorted(map(str, missing_from(advertised, listed, addresses)))
    if unlisted:
        cluster = ",".join(f"{name}={url}" for url in texts)
        raise BootstrapError(
            f"--initial-advertise-peer-urls has {','.join(unlisted)} but missing from "
            f"--initial-cluster={cluster}"
        )


def _difference(left: Sequence[str], right: Sequence[str]) -> str:
    """Describe how two sorted lists of URLs differ, in etcd's words."""
    if len(left) != len(right):
        return f"len([{' '.join(map(quote, left))}]) != len([{' '.join(map(quote, right))}])"
    first, second = next(pair for pair in zip(left, right, strict=True) if pair[0] != pair[1])
    return f"resolved urls: {quote(first)} != {quote(second)}"
