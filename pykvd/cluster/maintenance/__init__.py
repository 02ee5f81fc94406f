"""Background work. Read `periodic`, then one task: `autocompaction`, `space`, `consistency`."""
