"""Two directories of `pykvd.open` that form one cluster."""

import pykvd
from tests.harness import free_port


def named_pair():
    urls = {name: f"http://127.0.0.1:{free_port()}" for name in "ab"}
    both = ",".join(f"{name}={url}" for name, url in urls.items())
    return [
        pykvd.Config(
            name=name, listen_peer_urls=url, initial_advertise_peer_urls=url, initial_cluster=both
        )
        for name, url in urls.items()
    ]
