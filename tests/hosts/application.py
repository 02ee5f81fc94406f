"""The application `shop`, which writes all the time and must lose nothing."""

import threading
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count

from pykvd.client import TLS, Client, errors
from tests.harness.wait import wait_until
from tests.hosts.containers import ADDRESSES, N1, N2, N3, PATIENCE, Site


def shop(site: Site, *hosts: str) -> Client:
    files = site.path("laptop") / "pykvd-cluster/users/shop"
    ca, cert, key = (str(files / name) for name in ("ca.crt", "tls.crt", "tls.key"))
    endpoints = [f"{ADDRESSES[host]}:2379" for host in hosts or (N1, N2, N3)]
    tls = TLS(ca=ca, cert=cert, key=key, server_name="localhost")
    return Client(endpoints, tls=tls, timeout=PATIENCE)


@contextmanager
def writing(site: Site) -> Iterator[None]:
    """Write during the block; afterwards each member must have every acknowledged write."""
    prefix, acknowledged, ending = f"/shop/{uuid.uuid4()}/", set(), threading.Event()

    def write() -> int:
        with shop(site) as client:
            for number in count():
                if ending.wait(0.05):
                    break
                with suppress(errors.Unavailable, errors.NotSupportedForLearner):
                    client.put(f"{prefix}{number}", "x", timeout=10)
                    acknowledged.add(f"{prefix}{number}".encode())
        return number

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            wait_until(lambda: acknowledged or writer.done(), "the first write", PATIENCE)
            yield
            before = len(acknowledged)
            wait_until(lambda: len(acknowledged) > before or writer.done(), "a write", PATIENCE)
        finally:
            ending.set()
    print(f"{len(acknowledged)} of {writer.result()} writes were acknowledged")
    for host in (N1, N2, N3):
        with shop(site, host) as client:
            assert not acknowledged - {each.key for each in client.range(prefix, prefix=True)}
