"""Reads options from the environment: `ETCD_DATA_DIR` sets `--data-dir`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.common.logs import get_logger
from pykvd.config.catalog import FLAGS, IGNORED_FLAGS, Settings
from pykvd.config.errors import ConfigError, ShadowedVariableError
from pykvd.config.options import variable_of
from pykvd.config.values import quote

if TYPE_CHECKING:
    from collections.abc import Mapping

_log = get_logger("config")

_PREFIX = "ETCD_"
#: The environment variable of the flag --version. It is ignored, so that an exported ETCD_VERSION
#: does not make the server print its version instead of starting.
_VERSION = variable_of("version")
_SECRETS = frozenset({variable_of("discovery-password")})
_VARIABLES = {variable_of(name): flag for name, flag in FLAGS.items()}


def read_environment(environ: Mapping[str, str], given: Settings) -> Settings:
    """The options set by variables, in addition to the flags `given`; empty ones are ignored.

    Raises ConfigError for a bad value, ShadowedVariableError for an option that is also a flag.
    """
    settings: Settings = {}
    for variable in sorted(name for name in environ if name.startswith(_PREFIX)):
        value = environ[variable]
        flag = _VARIABLES.get(variable)
        if variable == _VERSION:
            _log.warn("cannot set special environment variable", key=variable, value=value)
        elif flag is None or not value:
            # The log line leaves out the variable's value, which may be a secret of another
            # program.
            _log.warn("unrecognized environment variable", environment_variable=variable)
        elif flag.name in given:
            raise ShadowedVariableError(variable, flag.name)
        else:
            if flag.name not in IGNORED_FLAGS:
                settings[flag.name] = _parse(variable, value)
            _log.info(
                "recognized and used environment variable",
                variable_name=variable,
                variable_value="..." if variable in _SECRETS else value,
            )
    return settings


def _parse(variable: str, value: str) -> object:
    try:
        return _VARIABLES[variable].kind.parse(value)
    except ValueError as error:
        raise ConfigError(f"invalid value {quote(value)} for {variable}: {error}") from None
