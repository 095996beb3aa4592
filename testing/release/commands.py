"""Runs programs for the tests of a release, and makes the modules of scripts/ and of the harness available."""

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
COMMAND_SECONDS = 1800
sys.path += [str(ROOT / "scripts"), str(ROOT / "testing/harness/python")]


def run(*words, cwd=ROOT, **variables):
    """Returns standard output. A failure raises OSError with all output."""
    command = list(map(str, words))
    limits = {"stdin": subprocess.DEVNULL, "timeout": COMMAND_SECONDS}
    done = subprocess.run(command, cwd=cwd, env=os.environ | variables, capture_output=True, text=True, **limits)
    if done.returncode:
        raise OSError(f"{' '.join(command)}\n{done.stdout}{done.stderr}")
    return done.stdout
