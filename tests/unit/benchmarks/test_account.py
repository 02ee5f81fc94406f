"""The profile's parts name modules that exist, so that a move cannot shift their shares."""

from benchmarks import account
from benchmarks.servers import REPOSITORY


def test_every_module_prefix_in_the_cpu_profile_breakdown_matches_a_source_file():
    source = REPOSITORY / "pykvd"
    frames = [".".join(p.relative_to(source).with_suffix("").parts) for p in source.rglob("*.py")]
    for beginnings in account._PARTS.values():
        for each in beginnings:
            module = each.partition(":")[0]
            assert any(f"{frame}.".startswith(f"{module.rstrip('.')}.") for frame in frames), each
