"""What the benchmarks share. The servers are built on those of the test suites, so this package makes `tests/clients` importable."""

import os
import pathlib
import signal
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
CACHE = pathlib.Path(os.environ.get("QUIVER_CACHE") or "~/.cache/quiver").expanduser().resolve()

sys.path.append(str(ROOT / "tests" / "clients"))
# Exiting by an exception stops the servers and deletes their files.
signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
