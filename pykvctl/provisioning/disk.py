"""Reads and writes the files of a cluster's folder, durably and with their modes."""

import os
from collections.abc import Mapping
from importlib.resources import files
from pathlib import Path

from pykvd.common.files import durable, owners

#: File modes by suffix. All other files are readable by their owner alone, because even settings
#: may contain credentials.
_MODES = {".crt": 0o644, ".service": 0o644, ".sh": 0o755}


def packaged(name: str) -> bytes:
    """Return the content of a file that is shipped in this package's directory `files/`."""
    return (files("pykvctl.provisioning") / "files" / name).read_bytes()


def read(path: Path) -> str:
    """Return the text of a file, decoded as file names are, so that any bytes are kept."""
    return os.fsdecode(path.read_bytes())


def content(path: Path) -> bytes:
    """The bytes of a file; empty if it is missing."""
    return path.read_bytes() if path.exists() else b""


def update(path: Path, data: bytes) -> None:
    """Write a file, unless it has exactly this content already."""
    if content(path) != data:
        write(path, data)


def write(path: Path, data: bytes) -> None:
    """Write a file, whole or not at all."""
    durable.write_file(path, data, _MODES.get(path.suffix, 0o600), owners.owner_for(path))


def write_folder(path: Path, contents: Mapping[str, bytes]) -> None:
    """Write a new folder, whole or not at all."""
    owner = owners.owner_for(path)
    durable.make_directory(path.parent.absolute(), 0o700, 0o700, owner=owner)
    with durable.scratch(path) as unfinished:
        for name, data in contents.items():
            write(unfinished / name, data)
        owners.give_directory(unfinished, owner)
        durable.rename(unfinished, path)
