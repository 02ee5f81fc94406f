"""The project's own version and the level of the etcd API it serves."""

VERSION = "0.12.0"

#: Reported by Maintenance.Status, for clients that check the version of etcd.
API_VERSION = "3.6.14"
STORAGE_VERSION = "3.6.0"


def build() -> str:
    """Which build runs: "compiled" (docs/adr/0012-compiled-core.md) or "pure"."""
    from importlib.util import find_spec  # noqa: PLC0415 - clients start without

    found = find_spec("pykvd.common.histogram")  # one of the compiled modules
    return "pure" if found and str(found.origin).endswith((".py", ".pyc")) else "compiled"
