"""What the services of test_python_servers.py share: a slow import, and a file in which they note their steps."""

import logging
import os
import time

IMPORT_SECONDS = 3


def note(step: str) -> None:
    with open("steps", "a") as steps:
        steps.write(f"{os.getpid()} {step}\n")


logging.basicConfig(level=logging.INFO)
if os.path.exists("slow"):
    time.sleep(IMPORT_SECONDS)
