"""The services of the etcd v3 API, one per file: requests in, commands or replies out.

Start reading at `services` (all methods), `guard` and `access` (the checks before each), then `kv`,
`watch` and `lease`. `long_reads` answers in slices; `lock` and `election` call the others.
"""
