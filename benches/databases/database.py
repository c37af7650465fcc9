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

    def __init__(self, folder: pathlib.Path, cleanup: contextlib.ExitStack, workload: Workload) -> None:
        """The database keeps its files in `folder`, and registers whatever it starts with `cleanup`."""
        self.folder, self.cleanup, self.workload = folder, cleanup, workload
        self.ef = 0

    @abc.abstractmethod
    def start(self) -> None:
        """Starts an empty database and connects to it."""

    @abc.abstractmethod
    def load(self) -> None:
        """Stores all points, and returns when they are indexed."""

    def set_ef(self, ef: int) -> None:
        """Sets the number of candidates for the following searches."""
        self.ef = ef

    @abc.abstractmethod
    def search(self, query: Query) -> list[int]:
        """Returns the IDs of the nearest points that match the query's filter."""

    def cpu_seconds(self) -> float:
        return usage.cpu_seconds(self.pid)
