"""One verdict on a cluster's health, for `pykvctl doctor` and the console (pure).

`samples` parses /metrics, `facts` holds what was collected, `checks` turns facts into findings, and
`verdict` sums them up. Members and pykvctl collect the facts, each in its own way.
"""
