"""Members in this process that stay at an old feature level."""

from unittest.mock import patch

from pykvd.cluster.node import feature_level
from pykvd.common.levels import Level


def release_of(level):
    """In this block, members know no higher level."""
    return patch.object(feature_level, "HIGHEST", Level(level))
