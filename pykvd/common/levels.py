"""Feature levels: what all members of a cluster can apply (docs/upgrading.md).

A new command, comparison, table or file format is used only from the level that brings it.

Each of those, and another effect of an old command, needs an unreleased level. Add it here and to
`formats.py`, and check the cluster's level before you use it.
"""

from enum import IntEnum


class Level(IntEnum):
    """A numbered set of features, which also versions the formats of log, store and snapshots."""

    BASE = 1
    """The features common to 0.1.0 and 0.2.0, which publish no level."""
    V0_3 = 2
    """The level of the features that arrived in release 0.3.0."""
    V0_4 = 3
    """The level of the features that arrived in release 0.4.0."""
    V0_6 = 4
    """The level of the features that arrived in release 0.6.0."""
    V0_7 = 5
    """The level of the features that arrived in release 0.7.0."""
    V0_15 = 6
    """The level of the features that arrived in release 0.15.0."""
    V0_16 = 7
    """The level of the features that arrived in release 0.16.0."""


#: The highest feature level (numbered set of features and data formats) that this release supports.
HIGHEST = max(Level)
#: The feature level that a leader proposes without waiting for absent members, and in spite of
#: --hold-level. Every release that may run beside this one applies it.
LOWEST = Level.V0_7
