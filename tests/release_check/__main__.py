"""Runs what `.ci/run` leaves out, within the time that a release can afford.

    python -m tests.release_check                  # all steps
    python -m tests.release_check simulations      # some of them

A run that was stopped or has failed goes on where it was, unless a file of the project has changed.
"""

import os
import shutil
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.harness.long import ROOT, fingerprint
from tests.release_check.plugin import read_record

SLOWEST_FILES = 20
VIRTUAL_TIME = ("tests/simulation", "tests/unit")
CASE_TIMEOUT_S = 1800
#: A simulation gets hardly any CPU until the step `processes` ends, which may take an hour.
SIMULATION_TIMEOUT_S = CASE_TIMEOUT_S + 3600


def steps_of(folder: Path) -> dict[str, list[str]]:
    """The command of each step; the long tests record their cases in `folder`."""

    def long_tests(name: str, workers: int, *choice: str) -> list[str]:
        timeout_s = SIMULATION_TIMEOUT_S if name == "simulations" else CASE_TIMEOUT_S
        return [
            *(sys.executable, "-m", "pytest", "-p", "tests.release_check.plugin"),
            *(f"--record={folder / name}.cases", "--hypothesis-profile=release"),
            *(f"--timeout={timeout_s}", f"-n{workers}", "--dist=worksteal", *choice),
        ]

    others = [f"--ignore={path}" for path in VIRTUAL_TIME]
    return {
        # Simulations take the CPU that other steps leave idle; virtual time makes that safe.
        "simulations": ["nice", "-n", "19", *long_tests("simulations", 2, *VIRTUAL_TIME)],
        "processes": long_tests("processes", 8, "-m", "not needs_cpu", "tests", *others),
        "demanding": long_tests("demanding", 2, "-m", "needs_cpu", "tests", *others),
        "unpinned": ["make", "unpinned"],
        # Last, because it needs an idle machine, and the simulations have usually ended by then.
        "links": ["make", "links"],
    }


def run(name: str, command: list[str], folder: Path) -> bool:
    """Run a step unless it has passed before; returns whether it has passed."""
    passed = folder / f"{name}.passed"
    if passed.exists():
        print(f"{name}: has passed before", flush=True)
        return True
    log = folder / f"{name}.log"
    print(f"{name}: running; its output is in {log}", flush=True)
    began = time.monotonic()
    try:
        with log.open("w") as output:
            status = subprocess.call(command, cwd=ROOT, stdout=output, stderr=subprocess.STDOUT)
    finally:
        with (folder / f"{name}.seconds").open("a") as times:
            print(time.monotonic() - began, file=times)
    lines = log.read_text(errors="replace").splitlines()
    shown = lines[-60:] if status else [line for line in lines if " passed" in line]
    print(f"{name}: {'FAILED' if status else 'passed'}", *shown, sep="\n    ", flush=True)
    if not status:
        passed.touch()
    return not status


def print_times(folder: Path) -> None:
    files = Counter[str]()
    for record in folder.glob("*.cases"):
        for case, seconds in read_record(record).items():
            files[case.partition("::")[0]] += seconds
    print("\nThe slowest files, by the sum of their cases, which overlap:")
    for file, seconds in files.most_common(SLOWEST_FILES):
        print(f"{seconds:7.0f} s  {file}")
    print("\nThe steps, with earlier attempts; the simulations run beside the others:")
    for times in sorted(folder.glob("*.seconds")):
        print(f"{sum(map(float, times.read_text().split())):7.0f} s  {times.stem}")


def main(names: list[str]) -> int:
    began = time.monotonic()
    folder = ROOT / ".pytest_cache" / "release-check" / fingerprint()
    steps = steps_of(folder)
    if unknown := set(names) - set(steps):
        sys.exit(f"no step {', '.join(sorted(unknown))}: there are {', '.join(steps)}")
    folder.mkdir(parents=True, exist_ok=True)
    # As in CI, a test that skips for a missing program or right has not run.
    os.environ.setdefault("PYKVD_TEST_SKIPS", str(ROOT / ".ci" / "expected-skips"))
    chosen = {name: steps[name] for name in names or steps}
    with ThreadPoolExecutor(1) as beside, ThreadPoolExecutor(1) as in_turn:
        runs = [
            (beside if name == "simulations" else in_turn).submit(run, name, command, folder)
            for name, command in chosen.items()
        ]
        try:
            has_passed = all([each.result() for each in runs])  # noqa: C419 - waits for all
        finally:
            in_turn.shutdown(cancel_futures=True)
    print_times(folder)
    print(f"{time.monotonic() - began:7.0f} s  this run")
    if has_passed and len(chosen) == len(steps):
        shutil.rmtree(folder)
        print("The release check has passed.")
    return 0 if has_passed else 1


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit("Stopped. The next run goes on from here.")
