"""A pytest plugin: collects once, then forks for each mutant and runs the tests that reach it."""

import itertools
import multiprocessing
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import NamedTuple

import pytest

from tests.mutants.switch import Switch


class Baseline(NamedTuple):
    """A test's run without a mutant."""

    test: str
    has_passed: bool
    cpu_s: float
    reached: set[int]


def _in_fork(work: Callable, *arguments):
    """The result of `work`, or None if its process died."""
    context = multiprocessing.get_context("fork")
    reader, writer = context.Pipe(duplex=False)
    child = context.Process(target=lambda: writer.send(work(*arguments)))
    with reader:
        with writer:
            child.start()
        try:
            return reader.recv()
        except EOFError:
            return None
        finally:
            child.kill()  # a failed test may have left threads
            child.join()


class Runner:
    def __init__(self, switch: Switch, chosen: list[int], seconds: float) -> None:
        self._switch, self._chosen, self._seconds = switch, chosen, seconds
        self._items: dict[str, pytest.Item] = {}
        self._catches: Counter[str] = Counter()

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self) -> None:
        """Any failing example will do, so spend no time on shrinking it."""
        from hypothesis import Phase, settings  # pytest must be the first to import a plugin

        phases = [Phase.explicit, Phase.generate]
        settings.register_profile("mutants", settings.default, phases=phases, database=None)
        settings.load_profile("mutants")

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(self) -> tuple[str, str, str]:
        """Print nothing for a single test."""
        return "", "", ""

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed or not session.items:
            pytest.exit("the tests cannot be collected, or there are none")
        self._items = {item.nodeid: item for item in session.items}
        baselines = _in_fork(lambda: list(self._baselines()))
        if baselines is None:
            pytest.exit("the tests crash without a mutant")
        for each in baselines:
            if not each.has_passed:
                print(f"left out, as it fails without a mutant: {each.test}")
        survivors = 0
        for number in self._chosen:
            tests = [each for each in baselines if each.has_passed and number in each.reached]
            survivors += self._survives(number, tests)
        print(f"{survivors} of {len(self._chosen)} mutants survive")
        return True

    def _baselines(self) -> Iterator[Baseline]:
        chosen = set(self._chosen)
        for test, following in itertools.pairwise([*self._items, None]):
            self._switch.watched, began = chosen.copy(), time.process_time()
            has_passed = self._passes(test, following)
            cpu_s = time.process_time() - began
            yield Baseline(test, has_passed, cpu_s, chosen - self._switch.watched)

    def _survives(self, number: int, tests: list[Baseline]) -> bool:
        """Try a mutant and print the outcome. Cheap tests that have caught others go first."""
        tests = sorted(tests, key=lambda each: each.cpu_s / (1 + 4 * self._catches[each.test]))
        spent = itertools.accumulate((each.cpu_s for each in tests), initial=0)
        tried = tests[: max(1, sum(before < self._seconds for before in spent))]
        failed = _in_fork(self._first_failure, number, tried) if tried else ""
        mutant = self._switch.mutants[number]
        if failed == "":
            print(f"SURVIVES {mutant}  # ran {len(tried)} of {len(tests)} tests", flush=True)
            return True
        self._catches[failed] += 1
        print(f"caught {mutant}  # {failed or 'a test crashes or is too slow'}", flush=True)
        return False

    def _first_failure(self, number: int, tests: list[Baseline]) -> str:
        self._switch.turn_on(number)
        for each, following in itertools.pairwise([*tests, None]):
            signal.setitimer(signal.ITIMER_PROF, 3 + 3 * each.cpu_s)  # ends an endless loop
            if not self._passes(each.test, following and following.test):
                return each.test
        return ""

    def _passes(self, test: str, following: str | None) -> bool:
        item = self._items[test]
        failures = item.session.testsfailed
        item.ihook.pytest_runtest_protocol(item=item, nextitem=self._items.get(following))
        return item.session.testsfailed == failures
