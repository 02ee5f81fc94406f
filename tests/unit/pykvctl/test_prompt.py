"""Ctrl-C at the prompt for a password."""

import _thread
import io
import pty
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from pykvctl.terminal import platforms, prompt
from pykvctl.terminal.streams import Streams
from tests.harness import wait_until


def test_ctrl_c_just_before_the_password_read_aborts_the_prompt_without_waiting_for_input() -> None:
    """Such a signal is only recorded and interrupts no system call, as with `interrupt_main`."""
    master, slave = pty.openpty()
    out, ended = io.BytesIO(), threading.Event()
    waits = (platforms.wait_for_line.__code__, prompt.read_line.__code__)

    def is_reading() -> bool:
        frame = sys._current_frames()[threading.main_thread().ident]
        return bool(out.getvalue()) and frame.f_code in waits

    def interrupt(keyboard: io.FileIO) -> bool:
        try:
            wait_until(is_reading, "the prompt")
            _thread.interrupt_main()
            return ended.wait(30)
        finally:
            keyboard.write(b"\n")

    with (
        open(master, "wb", 0) as keyboard,
        open(slave, "rb") as stdin,
        ThreadPoolExecutor() as pool,
    ):
        ended_without_input = pool.submit(interrupt, keyboard)
        with pytest.raises(KeyboardInterrupt):
            prompt.read_password(Streams(stdin, out, out), "Password: ")
        ended.set()
        assert ended_without_input.result()
