# Three members with the same settings, from the top of a checkout:
#
#   docker compose -f deploy/docker-compose.cluster.yml up --detach --build
#   docker compose -f deploy/docker-compose.cluster.yml exec n1 pykvctl member list -w table
#   docker compose -f deploy/docker-compose.cluster.yml exec n1 pykvctl doctor --accept exposure
#
# The doctor warns of exposure, because it cannot see that the ports are published on loopback only.
#
# The members find each other, and take their place again after a restart, also with an empty volume.
# A fourth one is a copy of n3 under another name. On several machines: docs/deploying.md.
name: pykvd-cluster

x-member: &member
  image: pykvd
  build: ..
  command: pykvd
  restart: unless-stopped
  stop_grace_period: 60s

x-settings: &settings
  ETCD_DATA_DIR: /var/lib/pykvd/default.etcd
  ETCD_JOIN: n1,n2,n3
  ETCD_BOOTSTRAP_EXPECT: "3"
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_AUTO_COMPACTION_RETENTION: 1h
  # Overrides that hour when the store nears its quota: old history goes, and writes continue.
  ETCD_EARLY_COMPACTION: "true"

services:
  n1:
    <<: *member
    environment:
      <<: *settings
      ETCD_NAME: n1
      ETCD_ADVERTISE_CLIENT_URLS: http://n1:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://n1:2380
    ports:
      - 127.0.0.1:2379:2379
    volumes:
      - n1:/var/lib/pykvd

  n2:
    <<: *member
    environment:
      <<: *settings
      ETCD_NAME: n2
      ETCD_ADVERTISE_CLIENT_URLS: http://n2:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://n2:2380
    ports:
      - 127.0.0.1:22379:2379
    volumes:
      - n2:/var/lib/pykvd

  n3:
    <<: *member
    environment:
      <<: *settings
      ETCD_NAME: n3
      ETCD_ADVERTISE_CLIENT_URLS: http://n3:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://n3:2380
    ports:
      - 127.0.0.1:32379:2379
    volumes:
      - n3:/var/lib/pykvd

volumes:
  n1:
  n2:
  n3:
