"""A thread pool for servers in programs whose main thread ends before the others."""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from threading import Thread
from typing import Any, TypeVar

T = TypeVar("T")


class ThreadPool(ThreadPoolExecutor):
    """Python closes all pools when the main thread ends; this one then starts a thread per job."""

    def submit(self, work: Callable[..., T], /, *arguments: Any, **options: Any) -> Future[T]:
        """As `Executor.submit`."""
        try:
            return super().submit(work, *arguments, **options)
        except RuntimeError as error:
            if "futures after interpreter shutdown" not in str(error):
                raise
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()

        def run() -> None:
            try:
                future.set_result(work(*arguments, **options))
            except Exception as error:  # noqa: BLE001 - raised where it is awaited
                future.set_exception(error)

        Thread(target=run, name="pykvd-job", daemon=True).start()
        return future
