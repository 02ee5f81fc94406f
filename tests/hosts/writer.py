"""Runs in a pod: `writer.py PREFIX URL [CA]` writes for ever, and prints how each write ended."""

import sys
import time
from itertools import count
from pathlib import Path

from pykvd.client import TLS, Client, EtcdError

prefix, url, *authority = sys.argv[1:]
tls = None
if authority:
    Path("ca.crt").write_text(authority[0])
    tls = TLS(ca="ca.crt")
with Client(url, tls=tls) as client:
    for number in count():
        key, started = f"{prefix}{number}", time.monotonic()
        try:
            client.put(key, "x")
            print("ok", key, round(time.monotonic() - started, 1))
        except EtcdError as error:
            print("failed", key, time.strftime("%X"), repr(error))
        time.sleep(0.05)
