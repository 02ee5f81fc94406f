"""The seed and the lengths of the random request sequences."""

import os

SEED = int(os.environ.get("PYKVD_CONFORMANCE_SEED", "1"))
STEPS = int(os.environ.get("PYKVD_CONFORMANCE_N", "0"))
EPISODE = 250
