"""The blocking calls are what `scripts/twins.py` makes of those for asyncio."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]


def test_the_generated_sync_client_matches_the_generators_current_output(tmp_path: Path) -> None:
    script = [sys.executable, str(ROOT / "scripts" / "twins.py"), str(tmp_path)]
    subprocess.run(script, check=True, timeout=60, cwd=ROOT)
    made = sorted(tmp_path.iterdir())
    kept = ROOT / "pykvd" / "client" / "sync"
    stale = [path.name for path in made if path.read_text() != (kept / path.name).read_text()]
    marked = [path.name for path in kept.glob("*.py") if "`make generate`" in path.read_text()]
    assert made
    assert [path.name for path in made] == sorted(marked)
    assert not stale, f"run `make generate`: {', '.join(stale)}"
