"""The path by which programs and pickles of earlier releases name the errors of a start."""

from pykvd.server.forming.bootstrap import (
    BootstrapError,
    ForgottenError,
    FullClusterError,
    MismatchError,
)

__all__ = ["BootstrapError", "ForgottenError", "FullClusterError", "MismatchError"]
