# One node on http://127.0.0.1:2379, from the top of a checkout:
#
#   docker compose -f deploy/docker-compose.yml up --detach --build
#   docker compose -f deploy/docker-compose.yml exec pykvd pykvctl put greeting hello
#   docker compose -f deploy/docker-compose.yml exec pykvd pykvctl doctor --accept exposure
#
# The doctor warns of exposure, because it cannot see that the port is published on loopback only.
# Three members: docker-compose.cluster.yml. More about both: docs/deploying.md.
name: pykvd

services:
  pykvd:
    image: pykvd
    build: ..
    command:
      - pykvd
      - --name=n1
      - --data-dir=/var/lib/pykvd/default.etcd
      - --listen-client-urls=http://0.0.0.0:2379
      # The address advertised to clients; other containers use http://pykvd:2379.
      - --advertise-client-urls=http://127.0.0.1:2379
      # Keep an hour of history, so that the store does not grow for ever.
      - --auto-compaction-retention=1h
      # Overrides that hour when the store nears its quota: old history goes, and writes continue.
      - --early-compaction
    ports:
      # Anybody who reaches the port can read and write: see docs/security.md before you open it.
      - 127.0.0.1:2379:2379
    volumes:
      - data:/var/lib/pykvd
    restart: unless-stopped
    stop_grace_period: 60s

volumes:
  data:
