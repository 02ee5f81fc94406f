"""Checks the paths in a `Config`, expands `~` in them, and makes them absolute."""

import os
import re
from collections.abc import Callable
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

from pykvd.common.files import layout
from pykvd.common.files.directories import (
    MEMBER_FOLDER,
    data_dir_meant,
    foreign_folder,
    is_member_folder,
    path_meant,
)
from pykvd.common.files.pinned_paths import Pins
from pykvd.common.logs import STREAMS
from pykvd.config.catalog import OPTIONS
from pykvd.config.config import Config
from pykvd.config.errors import ConfigError
from pykvd.config.options import PATH
from pykvd.config.urls import URL
from pykvd.config.values import quote


def with_home_expanded(config: Config) -> Config:
    """The same configuration, with `~` expanded in all paths."""
    return _with_paths(_changed(config, {"data_dir": data_dir_meant(config.data_dir)}), path_meant)


def with_absolute_paths(config: Config) -> Config:
    """The same configuration with absolute paths, so that a later `chdir` does not move them."""
    config = _with_paths(with_home_expanded(config), _absolute)
    names = ("listen_client_urls", "listen_client_http_urls", "listen_metrics_urls")
    return _changed(
        config, {name: tuple(map(_absolute_url, getattr(config, name))) for name in names}
    )


def _with_paths(config: Config, convert: Callable[[str], str]) -> Config:
    def key_file(found: re.Match[str]) -> str:
        path = convert(found[0])
        # "," and "=" separate the parts of --auth-token, so a converted path must not contain them.
        return found[0] if "," in path or "=" in path else path

    names = [
        each.name for each in fields(config) if OPTIONS[each.name.replace("_", "-")].kind is PATH
    ]
    if "://" not in config.backup_to:
        names.append("backup_to")
    changes: dict[str, Any] = {name: convert(getattr(config, name)) for name in names}
    changes["log_outputs"] = tuple(o if o in STREAMS else convert(o) for o in config.log_outputs)
    changes["auth_token"] = re.sub("(?<=-key=)[^,]+", key_file, config.auth_token)
    return _changed(config, changes)


def _changed(config: Config, values: dict[str, Any]) -> Config:
    return replace(config, **{k: v for k, v in values.items() if v != getattr(config, k)})


def check_data_dir(config: Config) -> None:
    """Check that --data-dir can be a data directory.

    Raises NotADirectoryError for a file, and ConfigError for a part of a data directory.
    """
    named = f"data-dir {quote(config.data_dir)}"
    if os.path.isfile(config.data_dir):
        raise NotADirectoryError(f"{named}: not a directory")
    if is_member_folder(config.data_dir):
        raise ConfigError(f"{named}: {MEMBER_FOLDER}")
    if reason := foreign_folder(config.data_dir, layout.MEMBER):
        raise ConfigError(f"{named}: {reason}")


def pinned_log_outputs(config: Config, pins: Pins) -> list[str | Path]:
    """The log's outputs; a file inside the data directory follows it if that is renamed."""

    def place(output: str) -> str | Path:
        path = Path(os.path.realpath(output))
        top = os.path.realpath(config.data_dir)
        inside = path.is_relative_to(top)
        return pins.pin(config.data_dir) / path.relative_to(top) if inside else output

    return [each if each in STREAMS else place(each) for each in config.log_outputs]


def _absolute(path: str) -> str:
    return path if not path or os.path.isabs(path) else str(Path(path).absolute())


def _absolute_url(url: URL) -> URL:
    if not (url.is_unix and url.host):
        return url
    return URL.parse(f"{url.scheme}://{_absolute(url.socket_path)}")
