"""A type checker takes what `Config` takes."""

import subprocess
import sys

import pykvd
from pykvd.config.catalog import OPTIONS
from tests.integration.embedding.hosts import ROOT

HEAD = """
from dataclasses import replace
from pathlib import Path
from typing import assert_type
from pykvd.config import URL, Config

config = replace(Config(), backup_every="6h")
assert_type(config.backup_every, float)
assert_type(config.data_dir, str)
assert_type(config.listen_peer_urls, tuple[URL, ...])

def refused() -> None:
    Config(data_dir=1)  # type: ignore[arg-type]
    Config(join=[1])  # type: ignore[list-item]
    Config(nothing=1)  # type: ignore[call-arg]
"""
VALUES = {
    "bool": ["True", "0"],
    "number": ["1", "1e3"],
    "duration": ["1", "0.5"],
    "path": ["Path('a')", "None"],
    "list": ["['a']", "('a',)", "{'a'}"],
    "urls": ["URL.parse('http://a:1')", "['http://a:1', URL.parse('http://b:1')]"],
}


def test_mypy_accepts_every_config_option_in_all_its_forms(tmp_path):
    program = HEAD
    for flag, text in pykvd.Config().as_flags().items():
        option = OPTIONS[flag]
        for value in [repr(text), *VALUES.get(option.kind.name, ())]:
            program += f"Config({option.field_name}={value})\n"
    exec(program, {})
    words = [
        "--warn-unused-ignores",
        "--config-file=",
        "--follow-imports=silent",
        f"--cache-dir={tmp_path}",
    ]
    command = [sys.executable, "-m", "mypy", *words, "-c", program]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
