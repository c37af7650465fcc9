"""The exceptions and warnings of this package. Other failed requests raise the exceptions of the Qdrant client."""

import inspect
import warnings


class QuiverError(RuntimeError):
    """A server could not be started or joined, or an operation of this package failed."""


class ConditionFailed(QuiverError):
    """The condition of a write did not hold, so nothing was changed."""


def warn(message: str) -> None:
    """Attributes a warning to the code that called this package."""
    level, frame = 1, inspect.currentframe()
    while frame and frame.f_globals.get("__package__") == __package__:
        level, frame = level + 1, frame.f_back
    warnings.warn(message, stacklevel=level)
