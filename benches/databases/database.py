"""What the benchmark needs from each database."""

import abc
import contextlib
import pathlib

from harness import usage

from databases.workload import Query, Workload


class Database(abc.ABC):
    #: `start` sets the version, and the process whose descendants do all the work.
    version: str
    pid: int
    can_restart = True
    #: The module that a Python interpreter imports to host the database, if it runs in one.
    python_module = ""

    def __init__(self, folder: pathlib.Path, cleanup: contextlib.ExitStack, workload: Workload) -> None:
        """The database keeps its files in `folder`, and registers whatever it starts with `self.cleanup`."""
        self.folder, self.workload = folder, workload
        self.cleanup = cleanup.enter_context(contextlib.ExitStack())
        #: The words that precede the command of the database's process.
        self.wrapper: list[str] = []
        self.ef = 0

    @abc.abstractmethod
    def start(self) -> None:
        """Starts an empty database and connects to it."""

    @abc.abstractmethod
    def load(self) -> None:
        """Stores all points, and returns when they are indexed."""

    def stop(self) -> None:
        """Stops the database, and leaves its files ready for `reopen`."""
        self.cleanup.close()

    @abc.abstractmethod
    def reopen(self, memory_mb: int) -> None:
        """Starts the database on its loaded data, with settings for this little memory."""

    def set_ef(self, ef: int) -> None:
        """Sets the number of candidates for the following searches."""
        self.ef = ef

    @abc.abstractmethod
    def search(self, query: Query) -> list[int]:
        """Returns the IDs of the nearest points that match the query's filter."""

    def cpu_seconds(self) -> float:
        return usage.cpu_seconds(self.pid)
