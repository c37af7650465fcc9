"""Finds the `quiver` program."""

import importlib.metadata
import importlib.util
import os
from pathlib import Path

from ._errors import QuiverError


def find() -> str:
    """Returns $QUIVER_BINARY or the wheel's program. PATH is not searched, because a notebook's PATH often lacks its environment."""
    if chosen := os.environ.get("QUIVER_BINARY"):
        return os.path.abspath(chosen)
    packages = Path(__file__).parents[1]
    # This is where `pip install --target` puts it.
    candidates = [packages / "bin" / "quiver"]
    for wheel in importlib.metadata.distributions(name="quiver-server", path=[str(packages)]):
        candidates += [packages / file for file in wheel.files or [] if file.name == "quiver"]
    for candidate in candidates:
        if candidate.is_file():
            return str(candidate.resolve())
    raise QuiverError("The quiver program is missing. Install the wheel again, or set QUIVER_BINARY.")


def environment() -> dict[str, str]:
    """Returns the environment without server settings, which are meant for another server."""
    return onnx_runtime() | {name: value for name, value in os.environ.items() if not name.startswith("QUIVER__")}


def onnx_runtime() -> dict[str, str]:
    """Returns the variable that names the library of this interpreter's `onnxruntime`, if that is installed."""
    package = importlib.util.find_spec("onnxruntime")
    directories = (package and package.submodule_search_locations) or []
    files = [file for directory in directories for file in Path(directory).glob("capi/libonnxruntime.*")]
    return {"ORT_DYLIB_PATH": str(files[0])} if files else {}
