"""`Config`: all options of a server, from flags, variables, a file or keyword arguments."""

from __future__ import annotations

import os
from dataclasses import fields
from typing import TYPE_CHECKING, NamedTuple

from pykvd.common.logs import get_logger
from pykvd.config.catalog import OPTIONS
from pykvd.config.checks import check
from pykvd.config.combined import AllOptions
from pykvd.config.retention import is_ignored
from pykvd.config.support import check_support, without_effect

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from pykvd.config.catalog import Settings

_log = get_logger("config")


class Config(AllOptions):
    """The options of one server; fields are named as etcd's flags, with underscores.

    Values are ready for use: durations are float seconds, unless the flag's help names a unit, as
    the milliseconds of `election_timeout`; the two retentions are texts; a 0 that means "the
    default" is replaced by it; an empty `data_dir` becomes `<name>.etcd`. The fields are in the
    base classes, by subject.

    Each takes its type or the text of its flag, and every duration a `timedelta`. Anything else
    raises TypeError, and a text that cannot be parsed ConfigError, with the field's name.
    `validate()` checks the rest.
    """

    @classmethod
    def from_args(cls, argv: Sequence[str], environ: Mapping[str, str] | None = None) -> Config:
        """Read and check the configuration in the arguments `argv` and the variables `environ`.

        `argv` lacks the program's name; `environ` is by default the process's own. If either names
        a configuration file, only that file counts. Raises ConfigError, UsageError or
        HelpRequested.
        """
        # The parser is imported late, because a program that builds its Config directly needs no
        # click.
        from pykvd.config.commandline import ServerCommand  # noqa: PLC0415

        given = ServerCommand("pykvd").read(list(argv)).params
        return configure(cls, read_source(given, os.environ if environ is None else environ))

    @classmethod
    def from_file(cls, path: str) -> Config:
        """Read and check the configuration in a YAML file. Raises ConfigError."""
        return configure(cls, _read_file(path))

    @property
    def discovery_only(self) -> bool:
        """Whether clients are served the discovery protocol and no other API."""
        return self.discovery_service and not self.enable_v2

    def validate(self) -> None:
        """Raise ConfigError for the first option that is wrong or not supported yet.

        Options that have no effect are logged as warnings.
        """
        check(self)
        check_support(self)
        for flag in without_effect(self):
            _log.warn("flag is accepted but has no effect yet", flag=flag)
        if is_ignored(self.auto_compaction_mode, self.auto_compaction_retention):
            _log.warn(
                "nothing is compacted: a duration needs --auto-compaction-mode=periodic",
                auto_compaction_retention=self.auto_compaction_retention,
            )

    def as_flags(self) -> dict[str, str]:
        """Every option in its text form by flag name, for the log; passwords are left out."""
        options = (OPTIONS[field.name.replace("_", "-")] for field in fields(self))
        return {
            option.flag: option.kind.show(getattr(self, option.field_name))
            for option in options
            if option.flag != "discovery-password"
        }


class Source(NamedTuple):
    """The options that the user has set, by flag name, and the file that they were read from.

    `path` is empty without a configuration file.
    """

    settings: Settings
    path: str = ""


def read_source(given: Settings, environ: Mapping[str, str]) -> Source:
    """Combine the given flags with the ETCD_* variables, or read the file that they name."""
    from pykvd.config.environment import read_environment  # noqa: PLC0415

    if path := given.get("config-file") or environ.get("ETCD_CONFIG_FILE"):
        return _read_file(path)
    return Source(given | read_environment(environ, given))


def _read_file(path: str) -> Source:
    from pykvd.config.file import read_file  # noqa: PLC0415

    return Source(read_file(path), path)


def configure(cls: type[Config], source: Source, *, warns: bool = True) -> Config:
    """Build a `Config` from the options of a source, and validate it. Raises ConfigError.

    Without `warns`, options that have no effect are left for the server's start to report.
    """
    from pykvd.config.assemble import assemble  # noqa: PLC0415

    config = cls(**assemble(source.settings, from_file=bool(source.path)))
    if warns:
        config.validate()
    else:
        check(config)
        check_support(config)
    if source.path:
        _log.info(
            "loaded server configuration, other configuration command line flags and environment "
            "variables will be ignored if provided",
            path=source.path,
        )
    return config
