"""One model of all recipes, with both clients and the real server, on virtual time.

`plan` is what a seed draws, `model` carries it out, `storm` makes the faults, and `recipes` has
what workers do and are promised. `actors` makes their calls in each way of use. Below that,
`world` joins `member` (the server), `history` (what it did), `network`, `transports` and `threads`.
Equal seeds give equal runs: `make recipes SEED=n` shows one line by line.
"""
