"""Clusters whose members run different releases."""

from urllib.request import ProxyHandler, build_opener

import pykvd
import pykvd.backup
from pykvctl.connection.metrics import parse_metrics

HOLD = ("--hold-level",)
OPENER = build_opener(ProxyHandler({}))


def level(member):
    with OPENER.open(f"{member.url}/metrics", timeout=30) as answer:
        return parse_metrics(answer.read().decode()).get("pykvd_feature_level", 1)


def connect(member, **options):
    return pykvd.Client(member.endpoint, timeout=30, **options)


def replace(member, kind, *flags):
    """Restart a member as another release."""
    assert member.stop() == 0
    member.kind = kind
    member.flags = (*(each for each in member.flags if each not in HOLD), *flags)
    member.start()
