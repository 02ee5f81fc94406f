"""A running member. Read `node`, `peer`, then `discovery` (joining) and `maintenance`."""
