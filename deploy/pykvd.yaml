# A configuration file for `pykvd --config-file pykvd.yaml`. Flags and variables are ignored beside it.
# Keys are the names of the flags (`pykvd --help`), as in etcd's file. What stands here is one node; the
# commented lines make it a member of a cluster, or add TLS.

name: n1
data-dir: /var/lib/pykvd/default.etcd
# The log on a disk of its own, if that is faster.
#wal-dir: /fast/pykvd

# Where clients connect, and the address advertised to them.
listen-client-urls: http://127.0.0.1:2379
advertise-client-urls: http://127.0.0.1:2379
# Health and metrics without the rest, for probes and Prometheus.
#listen-metrics-urls: http://127.0.0.1:2381

# A cluster of three: the same on all machines but for the name. Members find each other, also later ones
# and those that come back without their disk.
#join: [n1.example.com, n2.example.com, n3.example.com]
#bootstrap-expect: 3
#listen-peer-urls: http://0.0.0.0:2380
#initial-advertise-peer-urls: http://n1.example.com:2380

# Keep an hour of history, so that the store does not grow for ever; and its greatest size, in bytes.
auto-compaction-mode: periodic
auto-compaction-retention: 1h
quota-backend-bytes: 2147483648
# Overrides that hour when the store nears its quota: old history goes, and writes continue.
early-compaction: true

# TLS for clients, when the URLs above say https. With client-cert-auth they need a certificate, too.
#client-transport-security:
#  cert-file: /etc/pykvd/tls.crt
#  key-file: /etc/pykvd/tls.key
#  trusted-ca-file: /etc/pykvd/ca.crt
#  client-cert-auth: true
# TLS between the members. Without it every connection to the peer port has all permissions.
#peer-transport-security:
#  cert-file: /etc/pykvd/tls.crt
#  key-file: /etc/pykvd/tls.key
#  trusted-ca-file: /etc/pykvd/ca.crt
#  client-cert-auth: true

# json, or console for eyes; debug, info, warn or error.
log-format: json
log-level: info
