"""Runs contestants with the instructions of an older x86-64 processor. Few libraries have a setting for that, but all ask the processor."""

import os
import pathlib
import subprocess

# As `storage.performance.simd` names them, and the flag of /proc/cpuinfo that each needs.
LEVELS = {"avx2": "avx2", "avx_vnni": "avx_vnni", "avx512": "avx512bw"}


def environment(level: str | None, folder: pathlib.Path) -> dict[str, str]:
    """Variables with which a process sees no later instructions. What they need is compiled into the folder."""
    if level is None:
        return {}
    if LEVELS[level] not in pathlib.Path("/proc/cpuinfo").read_text().split():
        raise SystemExit(f"this processor has no {level}")
    library, source = folder / "cpuid.so", pathlib.Path(__file__).with_name("cpuid.c")
    kept = [f"-DKEEP_AVX512={level == 'avx512':d}", f"-DKEEP_AVX_VNNI={level == 'avx_vnni':d}"]
    subprocess.run([os.environ.get("CC", "cc"), "-O2", "-shared", "-fPIC", *kept, source, "-o", library], check=True)
    return {"LD_PRELOAD": str(library)}
