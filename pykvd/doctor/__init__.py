"""One verdict on a cluster's health, for `pykvctl doctor` and the console (pure).

`samples` parses /metrics, `windows` says what was counted lately, `facts` holds what was collected,
`checks` turns facts into `findings`, and `verdict` sums them up. Members (`api/http/doctor.py`)
and pykvctl (`tasks/examination.py`) collect the facts, each in its own way.
"""
