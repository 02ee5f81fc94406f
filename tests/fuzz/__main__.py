"""`python -m tests.fuzz [--seconds N] [TARGET...]` fuzzes our parsers with atheris, one by one.

Inputs that reach new code stay in .fuzz/TARGET for the next run. One that raises, crashes, or
passes a limit of time or memory is saved as .fuzz/TARGET-crash-* (or -timeout-, -oom-).
"""

import argparse
import subprocess
import sys
from pathlib import Path

HOME = Path(".fuzz")
LIMITS = ("-timeout=10", "-rss_limit_mb=1024", "-max_len=4096")


def fuzz(name: str, seconds: int) -> None:
    """Never returns: libFuzzer ends the process."""
    import atheris

    with atheris.instrument_imports(include=["pykvd", "pykvctl"], exclude=["pykvd.pb"]):
        from tests.fuzz.targets import TARGETS

    corpus, target = HOME / name, TARGETS[name]
    corpus.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(target.seeds()):
        (corpus / f"seed-{number}").write_bytes(seed)
    target.run(b"")  # what a target builds once does not count as an input's time
    flags = [*LIMITS, f"-max_total_time={seconds}", f"-artifact_prefix={corpus}-"]
    atheris.Setup([name, *flags, "-verbosity=0", "-print_final_stats=1", str(corpus)], target.run)
    atheris.Fuzz()


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("targets", nargs="*", help="all, if none is named")
    parser.add_argument("--seconds", type=int, default=600, help="for each target")
    parser.add_argument("--in-process", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.in_process:
        fuzz(options.in_process, options.seconds)
    from tests.fuzz.targets import TARGETS

    if unknown := set(options.targets) - set(TARGETS):
        parser.error(f"no target {min(unknown)}: choose from {', '.join(TARGETS)}")
    failed = []
    for name in options.targets or TARGETS:
        print(f"fuzzing {name} for {options.seconds} s", flush=True)
        command = [sys.executable, "-m", "tests.fuzz", f"--seconds={options.seconds}"]
        if subprocess.run([*command, f"--in-process={name}"], check=False).returncode:
            failed.append(name)
    print("failed:", ", ".join(failed) or "none")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
