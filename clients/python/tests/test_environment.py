"""The scripts that give these tests their virtual environment."""

import os
import subprocess
import venv
from pathlib import Path

import pytest

SCRIPTS = Path(__file__).parents[3] / "scripts"
WITHOUT_VENV = "import sys; sys.modules['ensurepip'] = None"
TOO_OLD = "import sys; sys.version_info = (3, 10, 12)"


@pytest.mark.parametrize(
    ("script", "argument", "fault", "cause"),
    [
        ("setup", "quick", WITHOUT_VENV, "python3-venv"),
        ("venv", "new", WITHOUT_VENV, "python3-venv"),
        ("venv", "new", TOO_OLD, "3.11 or later"),
    ],
)
def test_an_unfit_python_is_named(tmp_path, script, argument, fault, cause):
    (tmp_path / "sitecustomize.py").write_text(fault)
    variables = {**os.environ, "PYTHONPATH": str(tmp_path), "NO_INSTALL": "1"}
    command = [SCRIPTS / script, argument]
    ended = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
    assert ended.returncode == 1
    assert cause in ended.stderr


@pytest.mark.long
def test_a_half_made_environment_is_replaced_and_a_whole_one_is_kept(tmp_path):
    venv.create(tmp_path, symlinks=True, with_pip=False)
    subprocess.check_call([SCRIPTS / "venv", tmp_path])
    subprocess.check_call([tmp_path / "bin/pip", "--version"])

    (tmp_path / "installed").touch()
    subprocess.check_call([SCRIPTS / "venv", tmp_path])
    assert (tmp_path / "installed").exists()
