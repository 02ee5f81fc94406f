"""Three public guides to etcd: each command that they have their readers type.

- `static_cluster`: "etcd総選挙妨害メモ" (notes on disturbing etcd's elections).
- `three_machines`: "etcdクラスタ構築(static方式)" (building a static etcd cluster), on Qiita.
- `containers`: "docker-compose方式启动etcd" (starting etcd with docker-compose).

The commands are their authors'.
"""

from pathlib import Path

import pytest

from tests.harness.server import memory_directory
from tests.integration.etcd_guides.stage import Stage, read_script

HERE = Path(__file__).parent
DOCUMENTS = sorted(path.stem for path in HERE.glob("*.txt"))


@pytest.mark.etcd
@pytest.mark.long
@pytest.mark.timeout(1200)
@pytest.mark.skipif(not Path("/usr/bin/etcdctl").exists(), reason="etcdctl is not installed")
@pytest.mark.parametrize("document", DOCUMENTS)
def test_each_command_of_a_public_etcd_guide_does_what_the_guide_says(
    document: str, subtests: pytest.Subtests
) -> None:
    """Every command does what the document says."""
    with memory_directory() as home:
        stage = Stage(home)
        try:
            for number, step in enumerate(read_script(HERE / f"{document}.txt")):
                with subtests.test(msg=step.text[:80], number=number):
                    stage.play(step)
        finally:
            stage.clear()
