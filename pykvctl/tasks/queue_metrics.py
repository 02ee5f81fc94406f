"""The queues and schedules below some prefixes, as metrics for Prometheus.

There are no labels for workers, which come and go, and no totals of finished jobs, which the store
does not count.
"""

from collections.abc import Mapping

from pykvctl.session import Session
from pykvctl.tasks.queues import list_queues
from pykvd.client.queues.inspection import Summary
from pykvd.client.schedules.status import ScheduleStatus, list_schedules
from pykvd.common.etcd.methods import TXN
from pykvd.common.exposition import Family, gauges, labels, render


def read_metrics(session: Session, prefixes: list[bytes]) -> bytes:
    """Read all figures anew, and render them. Raises RequestError rather than return a part."""
    client = session.client

    def whole(name: bytes) -> str:
        return (session.namespace + name).decode(errors="backslashreplace")

    # The names are keys of dicts, because prefixes may overlap and no series may appear twice.
    queues: dict[str, Summary] = {}
    schedules: dict[str, ScheduleStatus] = {}
    for prefix in prefixes:
        queues |= {whole(each.name): each for each in list_queues(session, prefix, b"")}
        listed = client.run_logged(list_schedules(client.engine, prefix), TXN.path)
        schedules |= {whole(each.name): each for each in listed}
    return render([*_of_queues(queues), *_of_schedules(schedules)])


def _of_queues(queues: Mapping[str, Summary]) -> list[Family]:
    jobs = [
        (labels(queue=name, state=state), count)
        for name, each in queues.items()
        for state, count in each.counts._asdict().items()
    ]
    labelled = [(labels(queue=name), each) for name, each in queues.items()]
    return [
        gauges("pykvd_queue_jobs", "Jobs in each state.", jobs),
        gauges(
            "pykvd_queue_workers",
            "Live workers.",
            [(label, each.workers) for label, each in labelled],
        ),
        gauges(
            "pykvd_queue_oldest_ready_seconds",
            "How long the oldest ready job has waited; 0 without one.",
            [(label, each.oldest_ready_s or 0) for label, each in labelled],
        ),
    ]


def _of_schedules(schedules: Mapping[str, ScheduleStatus]) -> list[Family]:
    labelled = [(labels(schedule=name), each) for name, each in schedules.items()]
    return [
        gauges(
            "pykvd_schedule_next_run_timestamp_seconds",
            "When the next run is due; in the past if nobody has started it.",
            [(label, each.next_run.timestamp()) for label, each in labelled if each.next_run],
        ),
        gauges(
            "pykvd_schedule_running",
            "Whether a run is under way.",
            [(label, int(each.running)) for label, each in labelled],
        ),
        gauges(
            "pykvd_schedule_last_run_failed",
            "Whether the last run has failed, or its process has died.",
            [(label, int(_has_failed(each))) for label, each in labelled],
        ),
    ]


def _has_failed(schedule: ScheduleStatus) -> bool:
    return bool(schedule.last_run and schedule.last_run.error)
