"""The server's options: one typed `Config` from flags, `ETCD_*` variables or a YAML file.

Start reading at `options` and `member`, then `assemble`, `checks` and `config`.

An option is one field, with a type from `fields`; `support` lists those without effect. A duration
takes the same units everywhere (docs/reference/cli-details.md#durations), which
tests/unit/config/test_durations.py checks for all options.

Each name is loaded when it is first used, so that a tool which parses a URL loads no options.
"""

from typing import TYPE_CHECKING

from pykvd.common.lazy import loader

if TYPE_CHECKING:
    from pykvd.config.config import Config
    from pykvd.config.errors import ConfigError, HelpRequested, ShadowedVariableError, UsageError
    from pykvd.config.gates import FeatureGates
    from pykvd.config.urls import URL

__all__ = [
    "URL",
    "Config",
    "ConfigError",
    "FeatureGates",
    "HelpRequested",
    "ShadowedVariableError",
    "UsageError",
]

_HOMES = {
    "pykvd.config.config": "Config",
    "pykvd.config.errors": "ConfigError HelpRequested ShadowedVariableError UsageError",
    "pykvd.config.gates": "FeatureGates",
    "pykvd.config.urls": "URL",
}

if not TYPE_CHECKING:
    __getattr__ = loader(__name__, _HOMES)
