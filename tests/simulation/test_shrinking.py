"""Going from two members to one: whenever the last one loses power, it leads again."""

import pytest

from pykvd.store.membership import Action, Member
from tests.simulation.simulator.script import Script


@pytest.mark.parametrize("moment", ["answered", "left"])
@pytest.mark.parametrize("stays", ["leader", "follower"])
def test_the_last_member_serves_after_a_crash_right_after_the_other_was_removed(stays, moment):
    with Script(size=2) as script:
        last, other = script.leader, script.followers[0]
        if stays == "follower":
            last, other = other, last
        script.put(last, b"k")
        tasks = []
        removal = last.node.reconfigurer.change(Action.REMOVE, Member(other.id, "", ()))
        last.loop.run(lambda: tasks.append(last.loop.create_task(removal)))
        local = other.node.local
        script.until_exactly(tasks[0].done if moment == "answered" else lambda: local.has_left)
        last.crash()
        script.run(1.0)
        other.crash()
        last.start()
        script.until(lambda: last.serving)
        assert script.get(last, b"k").count == 1
