"""A signal that comes as soon as a temporary file exists leaves no such file behind."""

import os
from contextlib import closing

import pytest

from pykvd.client.services.saving import SnapshotFile
from pykvd.common.files import durable


def write_file(target):
    durable.write_file(target, b"new")


def use_scratch(target):
    with durable.scratch(target):
        pass


def save_snapshot(target):
    with closing(SnapshotFile(str(target))) as output:
        output.open()


@pytest.mark.parametrize("work", [write_file, use_scratch, save_snapshot])
def test_an_interrupt_right_after_the_creation_removes_the_temporary_file(
    work, tmp_path, monkeypatch
):
    def interrupting(create):
        def create_and_interrupt(path, *arguments, **options):
            is_new = durable.is_part(os.path.basename(path)) and not os.path.exists(path)
            descriptor = create(path, *arguments, **options)
            if not is_new:
                return descriptor
            if descriptor is not None:
                os.close(descriptor)
            raise KeyboardInterrupt

        return create_and_interrupt

    target = tmp_path / "file"
    target.write_bytes(b"old")
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", interrupting(os.open))
        patch.setattr(os, "mkdir", interrupting(os.mkdir))
        with pytest.raises(KeyboardInterrupt):
            work(target)
    assert {each.name: each.read_bytes() for each in tmp_path.iterdir()} == {"file": b"old"}
