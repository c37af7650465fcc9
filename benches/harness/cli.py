"""The command line of a benchmark."""

import argparse
import functools
import os
import pathlib
import subprocess
from collections.abc import Callable
from typing import Any

from harness import ROOT, datasets


def shell(command: str) -> str:
    """Returns the output of a command that may use the functions and variables of scripts/env.sh."""
    return subprocess.check_output(["bash", "-c", f". scripts/env.sh; {command}"], cwd=ROOT, text=True).strip()


@functools.cache
def default_binary() -> pathlib.Path:
    return pathlib.Path(os.environ.get("QUIVER_BINARY") or shell("scripts/build")).resolve()


class Parser(argparse.ArgumentParser):
    def __init__(self, description: str | None, **options: Any) -> None:
        super().__init__(description=description, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False, **options)

    def number(self, flag: str, default: float, meaning: str) -> None:
        self.add_argument(flag, type=type(default), default=default, metavar="N", help=f"{meaning} (default: {default})")

    def data(self, default: str) -> None:
        self.add_argument("--data", choices=datasets.SOURCES, default=default, help=f"the data set (default: {default})")
        self.points()

    def points(self) -> None:
        self.add_argument("--points", type=int, default=0, metavar="N", help="the number of points (default: the whole data set)")

    def binaries(self) -> None:
        meaning = "the builds to compare (default: $QUIVER_BINARY, or a new release build)"
        self.add_argument("binaries", type=pathlib.Path, nargs="*", metavar="BINARY", help=meaning)

    def parts(self, *functions: Callable[[argparse.Namespace], None]) -> list["Parser"]:
        """Adds a subcommand for each function. The parsed arguments have the chosen function as `part`."""
        commands, parsers = self.add_subparsers(required=True), []
        for function in functions:
            parsers.append(commands.add_parser(function.__name__, help=function.__doc__, description=function.__doc__))
            parsers[-1].set_defaults(part=function)
        return parsers
