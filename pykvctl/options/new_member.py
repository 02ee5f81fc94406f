"""The flags of commands that make the data directory of a new cluster's member."""

from collections.abc import Callable
from typing import Any

from pykvctl.options.command import flag
from pykvd.common.flags.values import STRING

ALONE = "default=http://localhost:2380"
_FLAGS = (
    flag("--name", type=STRING, default="default", help="Name of this member"),
    flag(
        "--initial-advertise-peer-urls",
        type=STRING,
        default="http://localhost:2380",
        help="Peer URLs to advertise to the other members",
    ),
    flag(
        "--initial-cluster",
        type=STRING,
        default=ALONE,
        help="Members of the new cluster as name=peer-url,name=peer-url",
    ),
    flag(
        "--initial-cluster-token",
        type=STRING,
        default="etcd-cluster",
        help="Token that distinguishes clusters with the same addresses",
    ),
)


def new_member(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add --name and the --initial-* flags of a new cluster's member to a command."""
    for declare in _FLAGS:
        function = declare(function)
    return function
