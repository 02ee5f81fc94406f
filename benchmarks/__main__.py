"""Measure pykvd beside etcd.

etcd is the newest of PYKVD_TEST_ETCD and the PATH. Data goes to TMPDIR, so that disk is measured.
"""

import os
from importlib import import_module

import click

from pykvd.server.process import raise_limit

_MODULES = (
    "account apiserver backup bandwidth bulk clients command_line commands crowd embedded entry "
    "etcd_tool everyday failover floor follow history idle job_memory jobs large large_values "
    "lists longest_step manual measuring neighbours pages past queues restored scale steady workers"
)


@click.group(help=__doc__, context_settings={"show_default": True})
def main() -> None:
    raise_limit()
    # Without cached bytecode every start would include the compilation.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)


for _module in _MODULES.split():
    main.add_command(import_module(f"benchmarks.{_module}").command)

if __name__ == "__main__":
    main()
