"""How a cluster gets its identity."""

import pytest

from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.pykvd_pb2 import LevelRequest
from pykvd.store.apply.cluster_state import identity_request, is_split_from, split_identity
from pykvd.store.apply.commands import Command
from pykvd.store.membership import Member

FIRST, SECOND = "1" * 32, "2" * 32


@pytest.mark.parametrize(("started", "identity"), [([], FIRST), ([1], "")])
def test_only_the_first_proposed_cluster_identity_is_set_and_only_before_any_member_started(
    machine, started, identity
):
    for number in (1, 2):
        machine.applier.membership.put(Member(number, "", (f"http://m{number}:2380",)))
    for number in started:
        machine.apply(Command.PUBLISH, rpc.Member(ID=number, name="m", clientURLs=["http://m:1"]))
    for offer in (FIRST, SECOND):
        machine.apply(Command.PUBLISH, identity_request(offer))
    assert machine.applier.cluster.identity == identity


def test_a_feature_level_command_that_does_not_raise_the_level_sets_no_cluster_identity(machine):
    cluster = machine.applier.cluster
    for level, offer, identity in ((4, "", ""), (4, FIRST, ""), (5, SECOND, SECOND)):
        machine.apply(Command.LEVEL, LevelRequest(level=level, identity=offer))
        assert (cluster.identity, bool(cluster.epoch)) == (identity, bool(identity))


def test_the_identity_of_a_cluster_split_off_another_is_new_but_traceable_to_the_original():
    split = split_identity(FIRST, SECOND)
    assert split != FIRST
    assert is_split_from(split, FIRST)
    assert not is_split_from(SECOND, FIRST)
    assert split_identity("", SECOND) == SECOND
