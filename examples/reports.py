"""A Django project whose jobs are retried, can be cancelled, and make two slow calls at a time.

pip install django gunicorn
gunicorn --workers 2 reports:application
python reports.py URL_OF_THE_SLOW_API      # any number of workers
curl -X POST 127.0.0.1:8000/reports/march  # GET shows the result, DELETE cancels
"""

import sys
from urllib.request import urlopen

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path

import pykvd
from pykvd.client import Job, put, version

db = pykvd.connect(default="file:app.pykvd")
jobs = db.queue("queues/reports")


def report(request: HttpRequest, name: str) -> HttpResponse:
    if request.method == "POST":
        job = jobs.put_operation(name)
        writes = job, put(f"results/{name}", "waiting"), put(f"job-keys/{name}", job.key)
        db.txn().when(version(f"results/{name}") == 0).then(*writes).commit()
    if (job_key := db.get_text(f"job-keys/{name}")) is None:
        return HttpResponse(status=404)
    if request.method == "DELETE":
        db.compare_and_swap(f"results/{name}", "waiting", "cancelled")
        jobs.cancel(job_key)
    result = db.range(f"results/{name}")[0].value
    if result == b"waiting" and any(item.value == name.encode() for item in jobs.failed()):
        result = b"failed"
    return HttpResponse(result, "text/plain")


def make_report(job: Job) -> None:
    with db.semaphore("locks/slow-api", 2, on_lost="warn"):
        result = db.get(b"results/" + job.value)
        if result and result.value == b"waiting":  # it may have been cancelled meanwhile
            with urlopen(f"{sys.argv[1]}/{job.value.decode()}", timeout=30) as answer:  # noqa: S310
                db.compare_and_swap(result.key, result, answer.read())


settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1"])
urlpatterns = [path("reports/<slug:name>", report)]
application = get_wsgi_application()

if __name__ == "__main__":
    jobs.work(make_report, retry_delay=5)
