"""What a cluster holds, and whether that still grows."""

import os
import sys
from contextlib import suppress

#: Noise, tables that are emptied from time to time, and a segment of the log.
#: Memory and disk are in MB.
TOLERANCE = {
    "memory": 16,
    "objects": 20_000,
    "threads": 2,
    "descriptors": 20,
    "files": 20,
    "disk": 72,
}


def of_member(server, probes):
    """What a member holds now, with its garbage."""
    return {
        "memory": round(server.megabytes()),
        "objects": probes.call(server.pid, sys.getallocatedblocks),
        "threads": server.counter("Threads"),
        "descriptors": len(os.listdir(f"/proc/{server.pid}/fd")),
        **of_directory(server.data),
    }


def of_directory(directory):
    """The files below a directory that is in use."""
    sizes = []
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                sizes.append(os.stat(f"{parent}/{name}").st_blocks * 512)
    return {"files": len(sizes), "disk": round(sum(sizes) / 1e6)}


def still_growing(samples):
    """Compare the last two quarters of the samples."""
    middle, late = len(samples) // 2, len(samples) * 3 // 4
    for name in samples[0]:
        values = [each[name] for each in samples]
        before, after = _usual(values[middle:late]), _usual(values[late:])
        if after - before > TOLERANCE[name]:
            yield f"{name} grew from {before} to {after}"


def _usual(values):
    """The lower quartile: a member holds more while it leads, and less in a lull."""
    return sorted(values)[len(values) // 4]
