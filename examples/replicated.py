"""An application on three hosts, each with a copy of the store. It lists the hosts that run it.

    python replicated.py http://10.0.0.1:2380,http://10.0.0.2:2380,http://10.0.0.3:2380

On one machine, run it in three directories, and add each one's own address:

    python replicated.py 127.0.0.1:12380,127.0.0.1:22380,127.0.0.1:32380 127.0.0.1:12380

The first start waits for all three, later ones for two. A host that has lost its directory gets
the data from the others. `http://` trusts every host that reaches the port: outside a trusted
network, set Config's peer_* options for TLS.
"""

import socket
import sys
import time
from contextlib import suppress

import pykvd

if len(sys.argv) == 2:
    name, config = socket.gethostname(), pykvd.Config(join=sys.argv[1])
elif len(sys.argv) == 3:
    name = sys.argv[2]
    config = pykvd.Config(join=sys.argv[1], initial_advertise_peer_urls=f"http://{name}")
else:
    sys.exit(__doc__)

with (
    suppress(KeyboardInterrupt),
    pykvd.open("app.pykvd", config, start_timeout=300) as db,
    db.register(f"hosts/{name}", ttl=5),
    db.mirror("hosts/") as hosts,
):
    while True:
        print("running on", *sorted(hosts), flush=True)
        time.sleep(1)
