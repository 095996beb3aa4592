"""Distinguishes a crash from an orderly end, by the exception that leaves a block (R-17)."""

from __future__ import annotations

from concurrent.futures import CancelledError


def crash_reason(error: BaseException | None) -> str | None:
    """Return the reason of a crash, or None. It omits the message of the exception, which can be secret."""
    if isinstance(error, SystemExit):
        if error.code is None or error.code == 0:
            return None
        # Python prints any other value, and exits with 1.
        return f"exited with status {error.code if isinstance(error.code, int) else 1}"
    if isinstance(error, Exception) and not isinstance(error, CancelledError):
        return f"application raised {type(error).__name__}"
    return None
