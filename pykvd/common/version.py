"""The project's own version and the level of the etcd API it serves."""

VERSION = "0.17.0"

#: The etcd version that Maintenance.Status reports, for clients that check it.
API_VERSION = "3.6.14"
STORAGE_VERSION = "3.6.0"


def build() -> str:
    """Which build runs: "compiled" (docs/adr/0012-compiled-core.md) or "pure"."""
    # `importlib.util` is imported late, so that clients start without loading it.
    from importlib.util import find_spec  # noqa: PLC0415

    # `histogram` is one of the compiled modules, so its file tells which build is installed.
    found = find_spec("pykvd.common.histogram")
    return "pure" if found and str(found.origin).endswith((".py", ".pyc")) else "compiled"
