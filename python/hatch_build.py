"""Adds the server in $QUIVER_BINARY to the wheel. `scripts/package` then lets auditwheel choose the platform tag."""

import os
import platform
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface  # type: ignore[import-not-found]


class AddServer(BuildHookInterface):  # type: ignore[misc]
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        binary = os.environ.get("QUIVER_BINARY")
        if not binary:
            raise RuntimeError("The wheel needs a compiled server. Run `make package`, or set QUIVER_BINARY.")
        build_data["pure_python"] = False
        build_data["tag"] = f"py3-none-linux_{os.environ.get('TARGET_ARCH', platform.machine())}"
        build_data["shared_scripts"] = {binary: "quiver"}
        build_data["extra_metadata"] = {os.path.join(self.root, "..", "LICENSE"): "LICENSE"}
