"""The polling helper that all scenarios use."""

import time
from collections.abc import Callable

# The timeout only ends a test that hangs, so it allows for a heavily loaded machine.
DEFAULT_TIMEOUT_SECONDS = 300.0


class TimedOut(AssertionError):
    """A condition did not become true in time."""


def eventually[T](
    what: str,
    condition: Callable[[], T | None],
    timeout: float = DEFAULT_TIMEOUT_SECONDS,
    *,
    interval: float = 0.2,
    tolerate: type[Exception] | tuple[type[Exception], ...] = (),
) -> T:
    """Calls `condition` every `interval` seconds until it returns a true value, and returns that value.

    An exception of a type in `tolerate` counts as a false value. After `timeout` seconds this raises `TimedOut`, which
    names `what`, with the last tolerated exception as its cause.
    """
    deadline = time.monotonic() + timeout
    while True:
        cause = None
        try:
            if value := condition():
                return value
        except tolerate as error:
            cause = error
        if time.monotonic() >= deadline:
            raise TimedOut(f"timed out after {timeout:g} s waiting for {what}") from cause
        time.sleep(interval)
