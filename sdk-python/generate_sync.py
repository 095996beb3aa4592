"""Generates the blocking client from the asyncio client: ``generate_sync.py [--check]``. Needs ruff.

The modules in ``BY_HAND`` are written by hand for both, with the same names. A method below the comment
``# asyncio only`` is left out.
"""

import re
import subprocess
import sys
from pathlib import Path

PACKAGE = Path(__file__).parent / "python/folkmoot"
GENERATED = ("_client", "_config", "_handover", "_lifecycle", "_recipes", "_registry", "_session", "_txn")
BY_HAND = ("_autostart", "_call", "_scope", "_stream", "_task")
RULES = (
    (r"    # asyncio only\n.*\n(?:(?:     .*|    \).*|)\n)*", ""),
    (rf"from \.(?!(?:{'|'.join(GENERATED + BY_HAND)}) )", "from .."),
    (r"\b(?:async|await) ", ""),
    (r"__a(enter|exit|iter|next)__", r"__\1__"),
    (r"\b(?:Acquire|Awaitable|MaybeAwaitable)\[((?:[^][]|\[\w+\])*)\]", r"\1"),
    (r"\bAcquire\((\w+)\)", r"\1()"),
    (r"  # noqa: ASYNC\d+", ""),
    ("AsyncIterator", "Iterator"),
    ("for asyncio", "for threads"),
    (r" Requires no event loop\.", ""),
)

for module in GENERATED:
    text, target = (PACKAGE / f"{module}.py").read_text(), PACKAGE / f"sync/{module}.py"
    for pattern, replacement in RULES:
        text = re.sub(pattern, replacement, text)
    text = f"# Generated from ../{module}.py by `make python-sync`. Do not edit.\n{text}"
    for step in ("check", "--fix-only", "--select=F401,I"), ("format",):
        text = subprocess.check_output(
            ["ruff", *step, "-q", "--stdin-filename", target], input=text, text=True
        )
    if "--check" not in sys.argv:
        target.write_text(text)
    elif target.read_text() != text:
        sys.exit(f"the blocking client is out of date, run `make python-sync` file={target}")
