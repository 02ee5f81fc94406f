"""Unpacks the tests' own archives, also on Debian 12, whose Python has no `filter` argument."""

import tarfile


def unpack(archive, directory):
    with tarfile.open(archive) as files:
        files.extraction_filter = getattr(tarfile, "data_filter", None)
        files.extractall(directory)
