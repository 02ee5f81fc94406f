"""The server's options: one typed `Config` from flags, `ETCD_*` variables or a YAML file.

Start reading at `options` and `member`, then `assemble`, `checks` and `config`.

An option is one field, with a type from `fields`; `support` lists those without effect. A duration
takes the same units everywhere (docs/reference/cli-details.md#durations), which
tests/unit/config/test_durations.py checks for all options.
"""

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
