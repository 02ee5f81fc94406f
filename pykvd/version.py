"""The project's own version and the level of the etcd API it serves."""

VERSION = "0.3.0"

#: Reported by Maintenance.Status, for clients that check the version of etcd.
API_VERSION = "3.6.14"
STORAGE_VERSION = "3.6.0"
