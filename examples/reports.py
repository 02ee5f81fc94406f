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
from pykvd.client import put, version

db = pykvd.open("app.pykvd")
jobs = db.queue("jobs")


def report(request: HttpRequest, name: str) -> HttpResponse:
    if request.method == "POST":
        job = jobs.put_operation(name)
        writes = job, put(f"results/{name}", "waiting"), put(f"job-keys/{name}", job.key)
        db.txn().when(version(f"results/{name}") == 0).then(*writes).commit()
    elif request.method == "DELETE" and (job_key := db.get(f"job-keys/{name}")):
        jobs.cancel(job_key.value)
        db.compare_and_swap(f"results/{name}", "waiting", "cancelled")
    result = db.get_text(f"results/{name}")
    return HttpResponse(result or "", "text/plain", status=404 if result is None else 200)


def work(api: str) -> None:
    while True:
        claim = jobs.claim(attempts=5, retry_delay=lambda attempt: 2**attempt, on_lost="ignore")
        try:
            with claim as name, db.semaphore("slow-api", 2):
                with urlopen(f"{api}/{name.decode()}", timeout=30) as answer:  # noqa: S310
                    result = put(b"results/" + name, answer.read())
                db.txn().when(claim.held()).then(result).commit()  # not if it was cancelled
        except OSError as error:
            print(f"will try again: {error}", flush=True)


settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1"])
urlpatterns = [path("reports/<slug:name>", report)]
application = get_wsgi_application()

if __name__ == "__main__":
    work(sys.argv[1])
