"""Judges a cluster's health for `pykvctl doctor` and the console, without any I/O.

`samples` parses /metrics, and `windows` computes how much the counters have risen lately. `facts`
holds what was collected, such as each member's `listeners`. `checks` turns those facts into
`findings`, and `verdict` sums the findings up. A member collects the facts in `api/http/doctor.py`,
and pykvctl in `tasks/examination.py`.
"""
