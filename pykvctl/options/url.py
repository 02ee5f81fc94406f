"""--url and PYKVD_URL: the URL of `pykvd.connect` in place of several global flags."""

import os
from collections.abc import Collection
from typing import Any

from pykvctl.errors import BadArgumentsError, CommandError, ExitCode
from pykvctl.options.global_flags import GlobalFlags
from pykvd.client.inputs.urls import Target, parse_url
from pykvd.common.gotext.durations import SECOND
from pykvd.common.gotext.quoting import quote


def target_of(source: str, url: str) -> Target:
    """Parse `url`, or raise CommandError; `source` names the flag or variable that gave it."""
    try:
        target = parse_url(source, url)
    except ValueError as error:
        raise BadArgumentsError(str(error)) from None
    # Unlike `pykvd.connect`, do not create a missing directory. A command run in the wrong folder
    # would otherwise show an empty store instead of an error.
    if target.directory and not os.path.isdir(os.path.expanduser(target.directory)):
        text = f"{source}: there is no directory {quote(os.path.abspath(target.directory))}"
        raise CommandError(text, ExitCode.BAD_CONNECTION)
    return target


def with_target(flags: GlobalFlags, target: Target, kept: Collection[str]) -> GlobalFlags:
    """Return `flags` overridden by the parsed URL `target`, except for the flags in `kept`."""
    arguments = target.arguments
    tls = arguments.get("tls")
    hosts = [f"{'https' if tls else 'http'}://{host}" for host in arguments.get("endpoints", ())]
    values: dict[str, Any] = {"endpoints": hosts or [target.directory], "discovery_srv": ""}
    if "timeout" in arguments and "command_timeout" not in kept:
        values["command_timeout"] = round(arguments["timeout"] * SECOND)
    if tls and tls.ca and "cacert" not in kept:
        values["cacert"] = str(tls.ca)
    if tls and tls.cert and {"cert", "key"}.isdisjoint(kept):
        values |= {"cert": str(tls.cert), "key": str(tls.key)}
    if "user" in arguments and {"user", "auth_jwt_token"}.isdisjoint(kept):
        password = flags.password if "password" in kept else arguments["password"]
        values |= {"user": arguments["user"], "password": password, "auth_jwt_token": ""}
    return flags._replace(**values)
