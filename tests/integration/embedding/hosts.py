"""Runs programs that embed a server, each in a process of its own."""

import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import pykvd

ROOT = Path(__file__).parents[3]
#: The checkout, or the compiled build.
BUILD = Path(pykvd.__file__).parents[1]
TIMEOUT = 60
PRELUDE = f"""
import asyncio, os, signal, socket, sys, threading, time, warnings
sys.path.insert(0, {str(BUILD)!r})
import pykvd
warnings.filterwarnings("ignore", ".*use of fork", DeprecationWarning)

def raised(work, *arguments, **options):
    try:
        work(*arguments, **options)
    except BaseException as error:
        return f"{{type(error).__name__}}: {{error}}"

def wait_for(child):
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
"""


def command(program, *arguments):
    return [sys.executable, "-c", PRELUDE + dedent(program), *map(str, arguments)]


def host(program, *arguments):
    """The lines that a program prints; it must succeed and write no errors."""
    done = subprocess.run(
        command(program, *arguments), capture_output=True, text=True, timeout=TIMEOUT, check=False
    )
    assert (done.returncode, done.stderr) == (0, ""), done.stdout + done.stderr
    return done.stdout.splitlines()
