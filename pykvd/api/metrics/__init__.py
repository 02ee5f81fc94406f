"""The metrics of one server, in Prometheus' text format, under etcd's names.

Every module counts in its own plain attributes, and requests do not run any code of this package.
`Metrics.render` reads all counts; a scrape takes about a millisecond. There is no global registry:
each server in a process has its own metrics.

Names, labels and buckets are etcd's if etcd has the metric, so that its dashboard and alert rules
work; the others are called `pykvd_...`. docs/reference/metrics.md lists them.
Read `common/exposition.py`, `metrics`, then one subject, such as `server`.
"""

from pykvd.api.metrics.health import HealthCounts
from pykvd.api.metrics.metrics import Metrics
from pykvd.common.exposition import CONTENT_TYPE

__all__ = ["CONTENT_TYPE", "HealthCounts", "Metrics"]
