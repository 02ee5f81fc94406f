"""Runs what `.ci/run` leaves out, within the time that a release can afford.

    python -m tests.release_check                  # all steps
    python -m tests.release_check simulations      # some of them

It fails if it takes more CPU time than its budget. The long tests are left to the nightly run,
except those in `guarantees.txt`, which check docs/guarantees.md and stored data, and those marked
`needs_cpu`.
Seeds are fixed. A case that has passed is kept until the source, the harness or its folder changes.
"""

import os
import resource
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor, wait
from pathlib import Path
from statistics import median

from tests.harness.cpu_budget import speed
from tests.harness.long import ROOT
from tests.harness.models import SEED_VARIABLE
from tests.release_check.fingerprints import of_folder
from tests.release_check.plugin import read_record

SEED = "1"
#: The seconds of CPU that a whole run may take on the reference machine of `cpu_budget.py`.
CPU_BUDGET_S = 4200
#: With more workers than this on two cores, tests with deadlines fail although nothing is wrong.
WORKERS = 4
#: The own folder of the steps that are kept as a whole. The others keep single cases, except
#: `compile`, which `make` keeps, and `audit`, whose result depends on the day.
FOLDERS = {
    "newest": "tests/unit",
    "packages": "tests/integration/packaging",
    "links": "tests/links",
}
#: This step needs an idle machine, so it runs after all others have ended.
ALONE = "links"
#: These steps have no deadlines, so they run beside the others, on the CPU that those leave idle.
BESIDE = ("compile", "simulations")
#: These steps wait for `compile`: the first tests its build, and the second empties `dist/`.
AFTER_COMPILE = ("newest", "packages")
NICE = ("nice", "-n", "19")
#: A shared machine's speed changes within minutes, so it is measured at this interval.
SPEED_INTERVAL_S = 5
GUARANTEES = Path(__file__).with_name("guarantees.txt")
SLOWEST_FILES = 20
VIRTUAL_TIME = ("tests/simulation", "tests/unit")
CASE_TIMEOUT_S = 1800
#: A simulation gets hardly any CPU while other steps compute.
SIMULATION_TIMEOUT_S = CASE_TIMEOUT_S + 3600


def steps_of(folder: Path) -> dict[str, list[str]]:
    """The command of each step; the tests record their cases in `folder`."""

    def tests(name: str, workers: int, marks: str, *choice: str) -> list[str]:
        # The tests of a file may share servers, which only the long ones can afford to start anew.
        dealing = "loadfile" if name == "costly" else "worksteal"
        return [
            *(sys.executable, "-m", "pytest", "-p", "tests.release_check.plugin"),
            *(f"--record={folder / name}.cases", f"--timeout={CASE_TIMEOUT_S}", f"-n{workers}"),
            *(f"--dist={dealing}", "--no-loadscope-reorder", "-m", marks, *choice),
        ]

    others = ["tests", *(f"--ignore={path}" for path in VIRTUAL_TIME)]
    return {
        "compile": [*NICE, "make", "newest-build"],
        "simulations": [
            *NICE,
            *tests("simulations", 2, "costly and not long", *VIRTUAL_TIME),
            f"--force-timeout={SIMULATION_TIMEOUT_S}",
        ],
        "costly": tests("costly", WORKERS, "costly and not long", *others),
        "guarantees": tests("guarantees", WORKERS, "long and not needs_cpu", f"@{GUARANTEES}"),
        "demanding": tests("demanding", 2, "long and needs_cpu", "tests"),
        "newest": ["make", "newest"],
        "packages": ["make", "lowest", "dist"],
        "audit": ["make", "audit"],
        "links": ["make", "links", f"FLAGS=--seed={SEED}"],
    }


def run(name: str, command: list[str], folder: Path) -> bool:
    """Run a step unless it has passed on today's files; returns whether it has passed."""
    passed = folder / f"{name}.passed"
    fingerprint = of_folder(ROOT, Path(FOLDERS[name])) if name in FOLDERS else ""
    if fingerprint and passed.exists() and passed.read_text() == fingerprint:
        print(f"{name}: has passed before", flush=True)
        return True
    log = folder / f"{name}.log"
    print(f"{name}: running; its output is in {log}", flush=True)
    began = time.monotonic()
    try:
        with log.open("w") as output:
            status = subprocess.call(command, cwd=ROOT, stdout=output, stderr=subprocess.STDOUT)
    finally:
        (folder / f"{name}.seconds").write_text(str(time.monotonic() - began))
    lines = log.read_text(errors="replace").splitlines()
    shown = lines[-60:] if status else [line for line in lines if " passed" in line]
    print(f"{name}: {'FAILED' if status else 'passed'}", *shown, sep="\n    ", flush=True)
    if not status:
        passed.write_text(fingerprint)
    return not status


def print_times(folder: Path) -> None:
    files = Counter[str]()
    for record in folder.glob("*.cases"):
        for case, seconds in read_record(record, ROOT).items():
            files[case.partition("::")[0]] += seconds
    print("\nThe slowest files, by the sum of their cases, which overlap:")
    for file, seconds in files.most_common(SLOWEST_FILES):
        print(f"{seconds:7.0f} s  {file}")
    print("\nThe last run of each step; `compile` and `simulations` run beside the others:")
    for times in sorted(folder.glob("*.seconds")):
        print(f"{float(times.read_text()):7.0f} s  {times.stem}")


def children_cpu() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def is_within_budget(cpu: float, speeds: list[float]) -> bool:
    used = cpu * median(speeds)
    print(f"CPU: {cpu:.0f} s here, which is {used:.0f} s of a budget of {CPU_BUDGET_S} s")
    if used > CPU_BUDGET_S:
        print("FAILED: over budget. Make tests cheaper, or leave them to the nightly run")
    return used <= CPU_BUDGET_S


def main(names: list[str]) -> int:
    began = time.monotonic()
    cpu_before = children_cpu()
    speeds = [speed()]
    folder = ROOT / ".pytest_cache" / "release-check"
    steps = steps_of(folder)
    if unknown := set(names) - set(steps):
        sys.exit(f"no step {', '.join(sorted(unknown))}: there are {', '.join(steps)}")
    folder.mkdir(parents=True, exist_ok=True)
    # As in CI, a test that skips for a missing program or right has not run.
    os.environ.setdefault("PYKVD_TEST_SKIPS", str(ROOT / ".ci" / "expected-skips"))
    os.environ[SEED_VARIABLE] = SEED
    chosen = {name: command for name, command in steps.items() if name in names or not names}
    runs: dict[str, Future[bool]] = {}
    with ThreadPoolExecutor(1) as beside, ThreadPoolExecutor(1) as in_turn:
        for name, command in chosen.items():
            if name in AFTER_COMPILE and "compile" in runs:
                in_turn.submit(runs["compile"].result)
            if name != ALONE:
                lane = beside if name in BESIDE else in_turn
                runs[name] = lane.submit(run, name, command, folder)
        try:
            while wait(runs.values(), SPEED_INTERVAL_S).not_done:
                speeds.append(speed())
        finally:
            beside.shutdown(wait=False, cancel_futures=True)
            in_turn.shutdown(cancel_futures=True)
    has_passed = all(each.result() for each in runs.values())
    if ALONE in chosen:
        has_passed &= run(ALONE, chosen[ALONE], folder)
    print_times(folder)
    print(f"{time.monotonic() - began:7.0f} s  this run")
    has_passed &= is_within_budget(children_cpu() - cpu_before, speeds)
    if has_passed and len(chosen) == len(steps):
        print("The release check has passed.")
    return 0 if has_passed else 1


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit("Stopped. The next run goes on from here.")
