"""Converts given options, also under their older names, to the arguments of `Config`."""

from __future__ import annotations

from typing import Any

from pykvd.common.logs import get_logger
from pykvd.config.catalog import FLAGS, START_OPTIONS, Flag, Settings
from pykvd.config.errors import ConfigError
from pykvd.config.gates import FeatureGates

_log = get_logger("config")

_START_FLAGS = frozenset(option.flag for option in START_OPTIONS)


def assemble(settings: Settings, *, from_file: bool) -> dict[str, Any]:
    """Turn parsed options into the arguments of `Config`, replacing older names by today's.

    Raises ConfigError where an option is given under both of its names.
    """
    arguments: dict[str, Any] = {}
    for name, value in settings.items():
        flag = FLAGS[name]
        if flag.replacement:
            _log.warn(
                f"--{name} is deprecated in 3.6 and will be decommissioned in 3.7. "
                f"Use {flag.replacement} instead"
            )
        if flag.gate:
            _refuse_both_gates(settings, flag, value)
        elif flag.option is not None and name not in _START_FLAGS:
            _refuse_both_names(settings, flag)
            arguments[flag.option.field_name] = value
    switched = {FLAGS[n].gate: v for n, v in settings.items() if FLAGS[n].gate}
    if switched:
        gates: FeatureGates = arguments.get("feature_gates", FeatureGates())
        arguments["feature_gates"] = gates.with_gates(switched)
    if from_file and not arguments.get("discovery"):
        # etcd's sample configuration file sets discovery-fallback to "proxy", which has no effect
        # without a discovery service. Drop the option, so that such a file does not count as asking
        # for a proxy.
        arguments.pop("discovery_fallback", None)
    if not from_file and "listen_client_urls" in arguments:
        # The default advertised URL would differ from the given listening address and mislead
        # clients. An empty value makes the checks ask for --advertise-client-urls, as etcd does.
        arguments.setdefault("advertise_client_urls", ())
    return arguments


def _refuse_both_names(settings: Settings, flag: Flag) -> None:
    assert flag.option is not None
    new = flag.option.flag
    if flag.name != new and new in settings:
        raise ConfigError(
            f"cannot set --{flag.name} and --{new} at the same time, please use --{new} only"
        )


def _refuse_both_gates(settings: Settings, flag: Flag, value: bool) -> None:
    gates: FeatureGates = settings.get("feature-gates", FeatureGates())
    chosen = dict(gates.chosen)
    if flag.gate in chosen:
        both = f"{flag.gate}={str(chosen[flag.gate]).lower()}"
        raise ConfigError(
            f"cannot specify both flags: --{flag.name}={str(value).lower()} and "
            f"--feature-gates={both} at the same time, please just use --feature-gates={both}"
        )
