"""Reads the CPU time and the memory of a process, or of a process and all its descendants, from Linux."""

import contextlib
import ctypes
import os
import pathlib
import re
import time

LIBC = ctypes.CDLL(None)
#: The kinds of resident memory, by their names in `smaps_rollup`.
MEMORY_KINDS = {"Pss_Anon:": "private", "Pss_Shmem:": "shared", "Pss_File:": "mapped"}


def counter(path: str | pathlib.Path, name: str) -> int:
    return int(re.findall(rf"(?m)^{name}:?\s+(\d+)", pathlib.Path(path).read_text())[0])


def memory_bytes(pid: int, kind: str) -> int:
    """Returns the resident memory (`VmRSS`), its peak (`VmHWM`) or its part without mapped files (`RssAnon`)."""
    return counter(f"/proc/{pid}/status", kind) << 10


def status(pid: int) -> list[str]:
    """Returns the fields of `/proc/PID/stat` that follow the name of the process."""
    return pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()


def family(root: int) -> list[int]:
    parents = {}
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError):
            parents[pid] = int(status(pid)[1])
    members = [root]
    for member in members:
        members.extend(pid for pid, parent in parents.items() if parent == member)
    return members


def process_seconds(pid: int) -> float:
    """Returns the time of all threads, and of the children that have ended. The clock is far more precise than the ticks in `stat`."""
    clock = ctypes.c_int()
    if LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise ProcessLookupError(f"process {pid} does not exist")
    return time.clock_gettime(clock.value) + sum(map(int, status(pid)[13:15])) / os.sysconf("SC_CLK_TCK")


def thread_seconds(pid: int, prefix: str) -> float:
    """Returns the CPU time of the threads whose names begin with the prefix."""
    threads = [task for task in pathlib.Path(f"/proc/{pid}/task").iterdir() if (task / "comm").read_text().startswith(prefix)]
    return sum(int((task / "schedstat").read_text().split()[0]) for task in threads) / 1e9


def cpu_seconds(root: int) -> float:
    seconds = process_seconds(root)
    for pid in family(root)[1:]:
        with contextlib.suppress(OSError):
            seconds += process_seconds(pid)
    return seconds


def memory_mib(root: int) -> dict[str, float]:
    """Returns the proportional set size by kind, in which a page counts once even if several of the processes map it."""
    sizes = dict.fromkeys(MEMORY_KINDS.values(), 0.0)
    for pid in family(root):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            for name, size, *_ in map(str.split, pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()):
                if name in MEMORY_KINDS:
                    sizes[MEMORY_KINDS[name]] += int(size) / 1024
    return sizes
