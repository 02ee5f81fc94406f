"""The flags of etcd that pykvd does not implement: ignored with a warning, or refused."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.config.catalog import OPTIONS
from pykvd.config.errors import ConfigError

if TYPE_CHECKING:
    from pykvd.config.options import Options

#: Setting one of these flags is an error, because the member would silently not do what the
#: operator meant.
REFUSED = {
    "proxy": "the v2 proxy is not supported",
}

#: Setting one of these flags only logs a warning, because ignoring it does no harm.
NO_EFFECT = frozenset(
    {
        "max-snapshots",
        "max-wals",
        "backend-bbolt-freelist-type",
        "memory-mlock",
        "initial-election-tick-advance",
        "raft-read-timeout",
        "raft-write-timeout",
        "downgrade-check-time",
        "v2-deprecation",
        "experimental-enable-v2v3",
        "proxy-failure-wait",
        "proxy-refresh-interval",
        "proxy-dial-timeout",
        "proxy-write-timeout",
        "proxy-read-timeout",
    }
)


def check_support(config: Options) -> None:
    """Raise ConfigError if an option is set that is unsafe to ignore."""
    for flag, reason in REFUSED.items():
        if is_set(config, flag):
            raise ConfigError(f"--{flag} is set, but {reason}")


def without_effect(config: Options) -> list[str]:
    """The flags that were set but have no effect."""
    return [flag for flag in OPTIONS if flag in NO_EFFECT and is_set(config, flag)]


def is_set(config: Options, flag: str) -> bool:
    """Whether the option has another value than its default."""
    option = OPTIONS[flag]
    return bool(getattr(config, option.field_name) != option.default)
