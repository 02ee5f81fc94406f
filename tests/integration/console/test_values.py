"""Values as people read and write them: JSON, YAML, bytes, objects of Kubernetes, leases."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from pykvd import Client
    from tests.integration.console.browser import Console

pytestmark = pytest.mark.long


def field(number: int, data: bytes) -> bytes:
    """A field of a protobuf message that holds text or another message."""
    return bytes([number << 3 | 2, len(data)]) + data


def pod(name: str, namespace: str) -> bytes:
    """What Kubernetes stores for a pod, without its details."""
    metadata = field(1, name.encode()) + field(3, namespace.encode())
    kind = field(1, b"v1") + field(2, b"Pod")
    return b"k8s\0" + field(1, kind) + field(2, field(1, metadata))


def test_a_json_value_can_be_viewed_as_yaml_and_as_hex(tab: Console, client: Client) -> None:
    client.put("/value/json", '{"regions": ["eu", "us"], "id": 9007199254740993, "2": [1.10, "1"]}')
    page = tab.open("#/key//value/json")
    page.get_by_role("tab", name="YAML").click()
    page.get_by_text("regions: - eu - us id: 9007199254740993 '2': - 1.10 - '1'").wait_for()
    page.get_by_role("tab", name="Hex").click()
    page.get_by_text("7b 22 72 65").wait_for()


def test_a_kubernetes_object_is_shown_with_its_kind_name_and_namespace(
    tab: Console, client: Client
) -> None:
    client.put("/registry/pods/default/web", pod("web-1", "shop"))
    page = tab.open("#/key//registry/pods/default/web")
    for text in ("Pod", "web-1", "shop"):
        page.get_by_role("tabpanel").get_by_text(text, exact=True).wait_for()


def test_a_long_value_is_shown_truncated_until_show_more_is_clicked(
    tab: Console, client: Client
) -> None:
    client.put("/value/long", "x" * 200_000)
    page = tab.open("#/key//value/long")
    value = page.locator("pre.value")
    value.wait_for()
    assert len(value.inner_text()) < 100_000
    for _ in range(3):
        page.get_by_role("button", name="Show more").click()
    assert len(value.inner_text()) == 200_000


def test_the_new_key_dialog_can_attach_a_lease_with_a_ttl(tab: Console, client: Client) -> None:
    page = tab.open("#/keys//lent/")
    page.get_by_role("button", name="New key").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("textbox", name="Key").fill("/lent/key")
    dialog.get_by_role("textbox", name="Value").fill("for a while")
    dialog.get_by_label("Lease").select_option("new")
    dialog.get_by_role("spinbutton").fill("300")
    dialog.get_by_role("button", name="Review").click()
    dialog.get_by_role("button", name="Save").click()
    page.get_by_text("Expires").wait_for()
    page.get_by_text("in 5 min").wait_for()
    assert client.get("/lent/key").lease
