"""Limits the memory and the disk reads of a server with cgroups of version 1 or 2. That requires root."""

import contextlib
import os
import pathlib
import time
from collections.abc import Iterator

from harness import usage
from harness.report import show
from harness.servers import Node

CGROUPS = pathlib.Path("/sys/fs/cgroup")
IS_VERSION_2 = (CGROUPS / "cgroup.controllers").exists()


def disk_of(path: pathlib.Path) -> str:
    """Returns the device numbers of a whole disk, because a partition cannot be limited."""
    number = path.stat().st_dev
    device = pathlib.Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    if not device.exists():
        raise SystemExit(f"{path} is not on a disk; set $TMPDIR")
    return ((device.parent if (device / "partition").exists() else device) / "dev").read_text().strip()


def entering(groups: set[pathlib.Path]) -> str:
    """Returns shell code that runs the command after it in these cgroups."""
    return "".join(f"echo $$ >{group}/cgroup.procs && " for group in groups) + "exec"


def oom_kills(groups: set[pathlib.Path]) -> int:
    files = (group / ("memory.events" if IS_VERSION_2 else "memory.oom_control") for group in groups)
    return sum(usage.counter(file, "oom_kill") for file in files if file.exists())


@contextlib.contextmanager
def cgroups(node: object, folder: pathlib.Path, memory_mb: int, reads_per_s: int = 0) -> Iterator[set[pathlib.Path]]:
    """Yields new cgroups for any kind of server that has its files in the folder. It must stop inside the block."""
    settings, groups = {}, set()
    if memory_mb:
        settings["memory.max" if IS_VERSION_2 else "memory.limit_in_bytes"] = str(memory_mb << 20)
    if reads_per_s:
        name, key = ("io.max", "riops=") if IS_VERSION_2 else ("blkio.throttle.read_iops_device", "")
        settings[name] = f"{disk_of(folder)} {key}{reads_per_s}"
    try:
        for name, value in settings.items():
            controller, parent = name.partition(".")[0], CGROUPS
            if IS_VERSION_2:
                # A cgroup that has processes cannot have children, so the new one goes to the top level.
                (parent / "cgroup.subtree_control").write_text(f"+{controller}")
            else:
                own = pathlib.Path("/proc/self/cgroup").read_text().partition(f":{controller}:/")[2].partition("\n")[0]
                parent = CGROUPS / controller / own
            (group := parent / f"quiver-bench-{os.getpid()}-{id(node)}").mkdir(exist_ok=True)
            groups.add(group)
            (group / name).write_text(value)
            # Swapped memory would not count toward the limit.
            if (swap := group / ("memory.swap.max" if IS_VERSION_2 else "memory.swappiness")).exists():
                swap.write_text("0")
        yield groups
    finally:
        deadline = time.monotonic() + 10
        for group in groups:
            # The children of a killed server take a moment to end.
            while (group / "cgroup.procs").read_text() and time.monotonic() < deadline:
                time.sleep(0.1)
            group.rmdir()


@contextlib.contextmanager
def limited(node: Node, memory_mb: int, reads_per_s: int = 0) -> Iterator[None]:
    """Makes a node start with these limits, where 0 means none, and reports any OOM kills. The node must stop inside the block."""
    with cgroups(node, node.scratch, memory_mb, reads_per_s) as groups:
        node.wrap(entering(groups))
        try:
            yield
        finally:
            if kills := oom_kills(groups):
                show({"OOM kills": kills})
