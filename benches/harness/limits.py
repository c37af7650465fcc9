"""Limits the memory and the disk reads of a node with cgroups of version 1 or 2. That requires root."""

import contextlib
import os
import pathlib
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


@contextlib.contextmanager
def limited(node: Node, memory_mb: int, reads_per_s: int = 0) -> Iterator[None]:
    """Makes a node start with these limits, where 0 means none, and reports any OOM kills. The node must stop inside the block."""
    settings, groups = {}, set()
    if memory_mb:
        settings["memory.max" if IS_VERSION_2 else "memory.limit_in_bytes"] = str(memory_mb << 20)
    if reads_per_s:
        name, key = ("io.max", "riops=") if IS_VERSION_2 else ("blkio.throttle.read_iops_device", "")
        settings[name] = f"{disk_of(node.scratch)} {key}{reads_per_s}"
    try:
        for name, value in settings.items():
            controller, parent = name.partition(".")[0], CGROUPS
            if IS_VERSION_2:
                # A cgroup that has processes cannot have children, so the new one goes to the top level.
                (parent / "cgroup.subtree_control").write_text(f"+{controller}")
            else:
                own = pathlib.Path("/proc/self/cgroup").read_text().partition(f":{controller}:/")[2].partition("\n")[0]
                parent = CGROUPS / controller / own
            (group := parent / f"quiver-bench-{os.getpid()}").mkdir(exist_ok=True)
            groups.add(group)
            (group / name).write_text(value)
        node.wrap("".join(f"echo $$ >{group}/cgroup.procs && " for group in groups) + "exec")
        yield
    finally:
        for group in groups:
            events = group / ("memory.events" if IS_VERSION_2 else "memory.oom_control")
            if events.exists() and (kills := usage.counter(events, "oom_kill")):
                show({"OOM kills": kills})
            group.rmdir()
