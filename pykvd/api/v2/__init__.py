"""The v2 API of etcd (`--enable-v2`), as a layer over the v3 store.

`nodes`, `changes`, `watches`, `records` and `state` are pure: the tree of keys, the effect of
requests, the watchers, and the encoding as v3 keys. `store` keeps a copy of the tree up to date
with those keys and changes them with ordinary transactions and leases. `forms`, `keys`, `members`,
`stats` and `users` are the HTTP side; `routes` lists the paths.
"""
