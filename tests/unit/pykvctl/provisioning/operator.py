"""What an operator does with `pykvctl hosts` in the model."""

from itertools import count

import pytest

from pykvctl.provisioning import restoring
from pykvctl.provisioning.release import Release
from pykvctl.provisioning.restoring import Backup, restore
from tests.unit.pykvctl.provisioning.model import Killed, Model

KEEP = "ETCD_BACKUP_KEEP"


def install(model: Model, name: str = "second") -> None:
    model.rollout().install(model.folder.hosts, Release(name, "", {}, False))


def restore_latest(model: Model, confirm=str) -> None:
    restore(model.rollout(), Backup("latest", "", ["--latest"]), confirm)


def killed_at_each_step(home, command):
    for number in count():
        model = Model(home / str(number))
        model.steps_left = number
        try:
            command(model)
        except Killed:
            yield model
        else:
            assert number > 3
            return


def remove_first(model: Model) -> None:
    model.rollout().remove("a")


def abort(model: Model) -> None:
    restoring.abort(model.rollout(), str)


def assert_as_before(model: Model) -> None:
    model.apply()
    assert {(x.data, x.service) for x in model.hosts.values()} == {("old", "running")}
    assert not model.folder.restoring.exists()


def almost_restore(model: Model, name: str = "wrong") -> None:
    def kill():
        if model.steps[-1][0] == "c":
            raise Killed

    model.meanwhile["restart"] = kill
    with pytest.raises(Killed):
        restoring.restore(model.rollout(), restoring.Backup(name, "", []), str)
    model.meanwhile.clear()
