"""The exceptions of this package. Other failed requests raise those of the Qdrant client."""


class QuiverError(RuntimeError):
    """A server could not be started or joined, or an operation of this package failed."""


class ConditionFailed(QuiverError):
    """The condition of a write did not hold, so nothing was changed."""
