"""An installation writes nothing into the checkout: after sudo, its owner could not build there."""

import shutil
import subprocess
import sys
import zipfile

from tests.integration.packaging.conftest import ROOT

AS_PIP = """
import sys
sys.path.insert(0, "packaging")
import build_backend as backend
backend.get_requires_for_build_wheel()
backend.build_wheel("..", None, "../" + backend.prepare_metadata_for_build_wheel(".."))
"""


def test_building_the_wheel_writes_no_files_into_the_source_tree(tmp_path):
    source = tmp_path / "source"
    generated = shutil.ignore_patterns("__pycache__", "build")
    for name in ("pykvd", "pykvctl", "packaging"):
        shutil.copytree(ROOT / name, source / name, ignore=generated)
    for name in ("pyproject.toml", "setup.py", "MANIFEST.in", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, source)
    before = set(source.rglob("*"))
    subprocess.run([sys.executable, "-B", "-c", AS_PIP], cwd=source, env={}, check=True)
    assert set(source.rglob("*")) == before
    (wheel,) = tmp_path.glob("*.whl")
    files = (str(each.relative_to(source)) for each in before if each.is_file())
    with zipfile.ZipFile(wheel) as packed:
        assert {each for each in files if each.startswith("pykv")} <= set(packed.namelist())


def test_the_compiled_build_asks_for_the_optional_packages_that_pykvd_imports():
    """mypyc needs their types. A developer's environment has them anyway, and hides the lack."""
    program = "import build_backend; print(*build_backend.get_requires_for_build_wheel())"
    environment = {"PYKVD_COMPILE": "1", "PYTHONPATH": "packaging"}
    command = [sys.executable, "-B", "-c", program]
    printed = subprocess.check_output(command, cwd=ROOT, env=environment, text=True)
    asked = {word.partition(">")[0] for word in printed.split()}
    assert {"obstore", "opentelemetry-sdk", "pydantic"} <= asked
    assert "pytest" not in asked
