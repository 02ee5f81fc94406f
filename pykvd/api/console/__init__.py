"""The console: browser pages that show the data, its history and the cluster.

The server only serves files. The pages read and write through the JSON gateway, with the
permissions of the user who is logged in. `files` serves them, and `static/` is the program in the
browser.
"""

from pykvd.api.console.files import ROOT, console_routes, disabled_routes, missing_flags

__all__ = ["ROOT", "console_routes", "disabled_routes", "missing_flags"]
