"""Runs contestants with the instructions of an older x86-64 processor. Few libraries have a setting for that, but all ask the processor."""

import os
import pathlib
import subprocess

# As `storage.performance.simd` names them, the best first, and the flag of /proc/cpuinfo that each needs.
LEVELS = {"avx512_vnni": "avx512_vnni", "avx512": "avx512bw", "avx_vnni": "avx_vnni", "avx2": "avx2"}


def available() -> list[str]:
    """The levels that can be measured here. The first is the processor's own."""
    flags = pathlib.Path("/proc/cpuinfo").read_text().split()
    levels = [level for level, flag in LEVELS.items() if flag in flags] or ["native"]
    return levels if "cpuid_fault" in flags else levels[:1]


def environment(level: str, folder: pathlib.Path) -> dict[str, str]:
    """Variables with which a process sees no later instructions. What they need is compiled into the folder."""
    if level == available()[0]:
        return {}
    library, source = folder / f"cpuid-{level}.so", pathlib.Path(__file__).with_name("cpuid.c")
    kept = [f"-DKEEP_AVX512={level == 'avx512':d}", f"-DKEEP_AVX_VNNI={level == 'avx_vnni':d}"]
    subprocess.run([os.environ.get("CC", "cc"), "-O2", "-shared", "-fPIC", *kept, source, "-o", library], check=True)
    return {"LD_PRELOAD": str(library)}
