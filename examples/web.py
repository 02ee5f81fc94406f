"""A web application whose workers share live configuration and a counter.

    pip install flask gunicorn
    gunicorn --workers 3 web:app
    curl 127.0.0.1:8000
    pykvctl --endpoints app.pykvd put config/greeting Howdy

All workers use the new greeting at once.
"""

import os

from flask import Flask

import pykvd

app = Flask(__name__)
db = pykvd.connect(default="file:app.pykvd")
config = db.mirror("config/", decode=bytes.decode)  # reads of it stay in this process


@app.get("/")
def index() -> dict[str, object]:
    """Greet the visitor."""
    greeting = config.get("greeting", "Hello")
    return {"greeting": greeting, "visits": db.increment("visits"), "worker": os.getpid()}
