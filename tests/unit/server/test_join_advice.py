"""A member with --join is not advised to use flags that --join refuses."""

from pykvd import Config
from pykvd.common.corruption import DamagedError
from pykvd.server.forming.advice import advise


def test_a_damaged_member_using_the_join_flag_is_advised_to_move_its_data_away_and_restart(
    tmp_path,
):
    (tmp_path / "member").mkdir()
    error = DamagedError("a fault")
    advise(Config(data_dir=str(tmp_path), join=("n1.example:2380",)), error)
    rejoining = error.way_out.partition(";")[0]
    assert rejoining == (
        f"while the other members work: `mv {tmp_path}/member {tmp_path}/member.set-aside-1`, "
        "and start it again: --join replaces the old member"
    )
