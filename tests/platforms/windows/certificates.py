"""The harness's certificates, issued on Linux: `cryptography` does not load under Wine 8."""

import shutil
from datetime import timedelta
from pathlib import Path
from typing import NamedTuple

from tests.platforms.windows import ask


class Pair(NamedTuple):
    cert: Path
    key: Path

    def copy_to(self, other):
        for source, target in zip(self, other, strict=True):
            shutil.copyfile(source, target)


class CertificateAuthority:
    def __init__(self, directory, name="ca", signed_by=None):
        self.directory = directory
        self.file = directory / f"{name}.pem"
        self._number = ask("new_authority", str(directory), name, signed_by and signed_by._number)

    def issue(self, name, ends=timedelta(days=1)):
        ask("issue", self._number, name, ends.total_seconds())
        return Pair(self.directory / f"{name}.crt", self.directory / f"{name}.key")
