"""The manual as a site: its pages, and its search in a real browser."""

import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.integration.console.browser import browsing
from tests.integration.docs.running import TIMEOUT_S, run
from tests.integration.docs.samples import ROOT


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """As `make docs`: every link leads somewhere."""
    folder = tmp_path_factory.mktemp("site")
    command = [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", str(folder)]
    done = run(command, ROOT, NO_MKDOCS_2_WARNING="1")
    assert done.returncode == 0, done.stderr
    return folder


def test_the_documentation_site_builds_with_its_reference_pages_links_and_anchors(
    site: Path,
) -> None:
    assert "serve_cluster" in (site / "reference" / "embedding.html").read_text()
    assert 'href="installing.html#pinning-a-release"' in (site / "changelog.html").read_text()
    assert '<span class="flag">--endpoints</span>' in (site / "cli.html").read_text()
    assert 'id="failover"' in (site / "operating.html").read_text()


@pytest.fixture(scope="module")
def search(site: Path) -> Iterator[Callable[[str], list[str]]]:
    """The pages that the search box shows for a query, the best first."""
    with browsing() as browser:
        page = browser.new_page()
        page.set_default_timeout(TIMEOUT_S * 1000)
        page.goto((site / "index.html").as_uri())
        box = page.get_by_role("textbox", name="Search")
        box.click()

        def enter(text: str, status: str) -> None:
            box.fill(text)
            box.press("End")  # the page searches when a key is released
            page.get_by_text(status).wait_for()

        def pages(query: str) -> list[str]:
            enter("", "Type to start searching")
            enter(query, "matching document")
            links = page.locator(".md-search-result__item > a:first-child")
            found = links.evaluate_all("links => links.map(link => link.href)")
            return [each.removeprefix(f"{site.as_uri()}/").removesuffix(".html") for each in found]

        yield pages


@pytest.mark.parametrize(
    ("query", "guide"),
    [
        ("encryption at rest", "security"),
        ("change the port", "installing"),
        ("lost root password", "recovery"),
        ("NFS", "sizing"),
        ("two data centres", "sizing"),
        ("Celery", "when-to-use"),
        ("uninstall", "installing"),
        ("restore", "recovery"),
        ("upgrade", "upgrading"),
        ("queue", "queues"),
        ("watch", "client"),
        ("TLS", "certificates"),
        ("request", "limits"),
        ("response", "limits"),
        ("retry", "connections"),
        ("throughput", "performance"),
        ("failover", "operating"),
        ("quorum", "recovery"),
        ("rolling upgrade", "upgrading"),
        ("point-in-time recovery", "backups"),
        ("PITR", "backups"),
        ("dead letter", "cli"),
        ("DLQ", "cli"),
        ("mTLS", "production"),
        ("RBAC", "security"),
        ("high availability", "production"),
        ("pin a release", "installing"),
        ("remote clients", "single-server"),
    ],
)
def test_site_search_ranks_guides_above_reference_pages(
    search: Callable[[str], list[str]], query: str, guide: str
) -> None:
    found = search(query)
    assert guide in found[:3]
    above = found[: found.index(guide)]
    assert [each for each in above if each.startswith(("reference/", "adr/", "changelog"))] == []


def test_site_search_for_a_class_name_finds_its_reference_page(
    search: Callable[[str], list[str]],
) -> None:
    assert "reference/errors" in search("QueueEmpty")[:2]
