"""Errors of the server's options."""

from __future__ import annotations


class ConfigError(ValueError):
    """An option cannot be used; `str()` is one line that names it and the reason."""

    def __init__(self, reason: str, *, event: str = "failed to verify flags", **fields: str):
        line = "".join(c if c.isprintable() else _escaped(c) for c in reason)
        super().__init__(line)
        self.event = event
        """The message of the log line that reports this error, in etcd's words."""
        self.fields: dict[str, str] = fields or {"error": line}
        """The fields of the log line that reports this error."""


def _escaped(character: str) -> str:
    return character.encode("unicode_escape").decode()


class UsageError(ConfigError):
    """A syntax error in the command line: an unknown flag or an invalid value."""

    def __init__(self, reason: str, *, similar: str = ""):
        super().__init__(reason)
        self.similar = similar
        """The name of a flag that may have been meant; empty if there is none."""


class ShadowedVariableError(ConfigError):
    """An option that is given both as a flag and as a variable."""

    def __init__(self, variable: str, flag: str):
        super().__init__(
            f"{variable} and --{flag} are both set",
            event="conflicting environment variable is shadowed by corresponding command-line flag "
            "(either unset environment variable or disable flag))",
            environment_variable=variable,
        )


class HelpRequested(Exception):  # noqa: N818 - a request, as argparse's and Go's are
    """The command line has `-h` or `--help`."""
