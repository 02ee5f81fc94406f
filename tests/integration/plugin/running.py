"""Running pytest with the plugin, as a project does."""

import pytest

#: Named here rather than found as an entry point, which only an installed package has.
PLUGIN = ("-p", "no:pykvd", "-p", "pykvd.testing.plugin", "-p", "no:asyncio")


def run(pytester: pytest.Pytester, source: str, *options: str) -> pytest.RunResult:
    pytester.makepyfile(source)
    # In this process, pytester would unload the modules that the run imports first.
    return pytester.runpytest_subprocess(*PLUGIN, "-W", "error", *options)
