"""A pytest plugin: tests and their programs inherit no variables, shell, home, umask or signals."""

import os
import signal
import tempfile
import time
from collections.abc import Iterator
from functools import partial

import pytest

#: These say where programs, modules and temporary files are.
KEPT = {
    "LD_LIBRARY_PATH",
    "PATH",
    "PYTHONDONTWRITEBYTECODE",
    "PYTHONHOME",
    "PYTHONPATH",
    "PYTHONSAFEPATH",
    "TMPDIR",
}
#: The settings of the tests themselves.
KEPT_PREFIXES = ("PYKVD_", "PYTEST_")
FIXED = {"LANG": "C.UTF-8", "SHELL": "/bin/sh", "TZ": "UTC"}


# Before the test modules are imported, and after pytest has read the settings of its terminal.
@pytest.hookimpl(tryfirst=True)
def pytest_collection(session: pytest.Session) -> None:
    home = tempfile.TemporaryDirectory(prefix="pykvd-test-home-", ignore_cleanup_errors=True)
    session.config.add_cleanup(home.cleanup)
    for name in os.environ.keys() - KEPT:
        if not name.startswith(KEPT_PREFIXES):
            del os.environ[name]
    os.environ.pop("PYTEST_ADDOPTS", None)  # some tests run a pytest of their own
    os.environ.update(FIXED, HOME=home.name)
    time.tzset()
    os.umask(0o022)
    _reset_signals()


@pytest.fixture(scope="session", autouse=True)
def _own_folder_for_nested_runs(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Keep the temporary files of a pytest that a test starts apart from those of earlier runs.

    At its exit pytest deletes the old runs beside its own, which takes minutes for a whole suite.
    """
    os.environ["PYTEST_DEBUG_TEMPROOT"] = str(tmp_path_factory.mktemp("nested"))


@pytest.fixture(scope="session", autouse=True)
def _no_files_of_stopped_rescues() -> Iterator[None]:
    """Keep what a stopped `revert` or `undo` saves in this process out of the shared TMPDIR."""
    with tempfile.TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            "pykvd.client.history.unwritten.mkstemp", partial(tempfile.mkstemp, dir=folder)
        )
        yield


def _reset_signals() -> None:
    """Programs would inherit what is ignored: SIGHUP under `nohup`, SIGINT after a script's `&`."""
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    signal.signal(signal.SIGINT, signal.default_int_handler)
    # Python ignores these two itself, and `subprocess` restores them.
    for number in signal.valid_signals() - {signal.SIGPIPE, signal.SIGXFSZ}:
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, lambda *_: None)  # unlike SIG_IGN, a handler ends at exec
