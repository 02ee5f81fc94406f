"""Key ranges of the API: everything with a prefix, everything from a key on."""

import os

from pykvctl.errors import BadArgumentsError
from pykvd.common.etcd.keyrange import FROM_KEY, ends_within_name, is_beside, prefix_end
from pykvd.common.gotext.quoting import quote

__all__ = ["ZERO", "check_bounded", "check_whole_name", "is_beside", "key_range", "prefix_end"]

#: The zero byte. As a range end it means no upper bound; as both key and range end, all keys.
ZERO = FROM_KEY


def key_range(
    key: bytes, range_end: bytes = b"", *, prefix: bool = False, from_key: bool = False
) -> tuple[bytes, bytes]:
    """Return the key and range end of a request, applying --prefix or --from-key."""
    if prefix:
        return key or ZERO, prefix_end(key)
    if from_key:
        return key or ZERO, ZERO
    return key, range_end


def check_bounded(prefix: str) -> None:
    """Refuse --prune for an empty prefix, or for one like `/app` that includes `/app-prod/`.

    An empty prefix often comes from a shell variable that is not set.
    """
    if not prefix:
        raise BadArgumentsError(
            "--prune with an empty prefix deletes from the whole store; --any-prefix allows that"
        )
    check_whole_name(prefix, "--prune below {} also deletes below {}")


def check_whole_name(prefix: str, harm: str) -> None:
    """Refuse a prefix such as `/app`, which would also match the keys of `/app-other/`.

    `harm` is the start of the error message. Its two `{}` are filled with the prefix and with an
    example of what else it matches, here `/app` and `/app-other/`.
    """
    if ends_within_name(os.fsencode(prefix)):
        raise BadArgumentsError(
            f"{harm.format(quote(prefix), quote(prefix + '-other/'))}: "
            f"write {quote(prefix + '/')}, or add --any-prefix"
        )
