"""The folder that `pykvctl init` writes for a cluster, and what `pykvctl hosts` does with it.

Without a connection: `folder` has the layout and what changes it, `authority` the CA, `expiry`
checks dates, `hosts` has the first settings, `settings` reads and checks them, `history` tells a
stale copy, and `release` reads a wheel or a checkout. `remote` runs the scripts of `files/` over
ssh, and `health` asks the members. `inspection` compares the hosts with the folder,
`belonging` tells whose they are, and `mismatches` has the warnings. `rollout` and `restoring`
decide the order of the steps, and when to stop. `recovering` goes the other way, from the hosts to
the folder. `disk` writes the folder's files, and `environment` each `env`. `shell` objects to a
folder of another cluster than the shell's.
"""
