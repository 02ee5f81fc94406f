"""Finds settings that a member would accept, but that do harm or have no effect."""

import re
from difflib import get_close_matches

from pykvctl.provisioning.settings import Settings
from pykvd.config.catalog import FLAGS
from pykvd.config.options import variable_of

_VARIABLES = frozenset(map(variable_of, FLAGS))


def fault(name: str, value: str) -> str:
    """Why a variable will not have the intended effect; empty if it is fine."""
    upper = name.upper()
    if name != upper and upper.startswith(("ETCD_", "PYKVD_", "AWS_", "AZURE_", "GOOGLE_")):
        return f"{name} has no effect in lower case: write {upper}"
    if f"ETCD_{upper}" in _VARIABLES:
        return f"{name} has no effect without its prefix: write ETCD_{upper}"
    if name.startswith("ETCD_") and name not in _VARIABLES:
        similar = "".join(f": did you mean {x}?" for x in get_close_matches(name, _VARIABLES, 1))
        return f"{name} is no setting that this release of pykvctl knows{similar}"
    if name.endswith(("_TO", "_FILE", "_DIR", "_OUTPUTS")) and value.startswith(("~", "$")):
        return f"{name} needs an absolute path: nothing expands {value[0]} here"
    if name == "ETCD_BACKUP_TO" and not re.match(r"$|/|\w+://", value):
        return (
            f"{name} would be a folder beside each member's data: give a URL such as "
            "s3://bucket/path, or mount a share on all hosts and give its absolute path"
        )
    return ""


def backup_keys(text: str) -> list[str]:
    """The keys in the text of a backup.key, without comments; the first one encrypts."""
    return re.sub("#.*|\ufeff", "", text).split()


def drops_backup_key(old: Settings, new: Settings) -> bool:
    """Whether the key that encrypts the archive would be gone."""
    had, has = (backup_keys(each.get("backup.key", "")) for each in (old, new))
    return bool(old.get("ETCD_BACKUP_TO") and had and had[0] not in has)
