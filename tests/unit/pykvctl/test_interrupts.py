"""Signals while commands have something to undo."""

import asyncio
import signal
import subprocess
import sys
import weakref

import pytest

from pykvctl.terminal.interrupts import interruptible, run_interruptibly, uninterrupted

SIGNALS = [signal.SIGINT, signal.SIGTERM]


@pytest.mark.parametrize("number", SIGNALS)
def test_the_first_signal_interrupts_and_a_second_does_not_disturb_the_cleanup(
    number: signal.Signals,
) -> None:
    before = signal.getsignal(number)
    undone = []

    def use() -> None:
        try:
            signal.raise_signal(number)
        finally:
            signal.raise_signal(number)
            undone.append(number)

    with uninterrupted():
        with pytest.raises(KeyboardInterrupt), interruptible():
            use()
        signal.raise_signal(number)
    assert undone == [number]
    assert signal.getsignal(number) is before


@pytest.mark.parametrize("number", SIGNALS)
def test_a_signal_received_while_interrupts_are_blocked_is_raised_once_they_are_allowed(
    number: signal.Signals,
) -> None:
    """Otherwise it would be lost, and with it the only Ctrl-C that the user presses."""
    with uninterrupted():
        signal.raise_signal(number)
        with pytest.raises(KeyboardInterrupt), interruptible():
            pytest.fail("not interrupted")
        # It has done so once.
        with interruptible():
            pass


def test_sigint_received_while_a_child_process_runs_is_not_raised_again_afterwards() -> None:
    """The program got it too, and has ended by it or on purpose not."""
    with uninterrupted(), interruptible():
        with uninterrupted():
            signal.raise_signal(signal.SIGINT)
        with interruptible():
            pass


def test_a_signal_during_an_earlier_command_does_not_interrupt_the_next() -> None:
    with uninterrupted():
        signal.raise_signal(signal.SIGINT)
    with uninterrupted(), interruptible():
        pass


def signal_in_a_finalizer(number: signal.Signals) -> None:
    weakref.finalize(set(), signal.raise_signal, number)


@pytest.mark.parametrize("number", SIGNALS)
def test_after_a_signal_that_a_finalizer_discards_the_next_one_interrupts(number) -> None:
    with interruptible():
        signal_in_a_finalizer(number)
        with pytest.raises(KeyboardInterrupt):
            signal.raise_signal(number)


@pytest.mark.parametrize("number", SIGNALS)
def test_a_signal_cancels_a_coroutine_and_a_second_does_not_disturb_its_cleanup(number) -> None:
    undone = []

    async def wait() -> None:
        try:
            # The event loop runs a finalizer at the end of each task.
            signal_in_a_finalizer(number)
            await asyncio.wait_for(asyncio.Event().wait(), 30)
        except asyncio.CancelledError:
            signal.raise_signal(number)
            await asyncio.sleep(0)
            undone.append(number)
            raise

    with pytest.raises(KeyboardInterrupt), interruptible():
        run_interruptibly(wait())
    assert undone == [number]


def test_a_signal_in_the_last_step_of_a_coroutine_is_not_lost() -> None:
    async def finish() -> None:
        signal.raise_signal(signal.SIGINT)

    with pytest.raises(KeyboardInterrupt), interruptible():
        run_interruptibly(finish())


def test_a_signal_interrupts_a_blocking_call_in_a_coroutine() -> None:
    async def prompt() -> None:
        with interruptible():
            signal.raise_signal(signal.SIGINT)
        pytest.fail("not interrupted")

    with pytest.raises(KeyboardInterrupt), interruptible():
        run_interruptibly(prompt())


WITHIN = {
    "interruptible": "with interruptible(): signal.raise_signal(number)",
    "uninterrupted": "with uninterrupted(): signal.raise_signal(number)",
    "both": "with uninterrupted(), interruptible(): signal.raise_signal(number)",
}


@pytest.mark.parametrize("number", ["SIGINT", "SIGTERM"])
@pytest.mark.parametrize("block", WITHIN.values(), ids=WITHIN)
def test_a_second_signal_does_not_kill_a_process_that_is_shutting_down(
    block: str, number: str
) -> None:
    program = (
        "import signal\n"
        "from contextlib import suppress\n"
        "from pykvctl.terminal.interrupts import end_after_signals, interruptible, uninterrupted\n"
        "end_after_signals()\n"
        "signal.signal(signal.SIGINT, signal.SIG_DFL)\n"
        f"number = signal.{number}\n"
        "with suppress(KeyboardInterrupt):\n"
        f"    {block}\n"
        "signal.raise_signal(number)\n"
        "print('ended by itself')\n"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, b"ended by itself\n", b"")
