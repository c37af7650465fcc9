#!/usr/bin/env python3
"""Measures the CPU time and peak memory with which `quiver import` reads documents of a usual size and of ten times that.

    scripts/bench large_files

It needs pandoc, LibreOffice and GNU time. The imports are dry runs, so they include neither the server's work nor embedding.
"""

import gzip
import pathlib
import random
import subprocess

from harness import cli
from harness.servers import Node
from harness.workloads import text

SECTIONS, WORDS_PER_SECTION, ROWS_PER_SECTION = 100, 200, 100


def write_files(directory: pathlib.Path, sections: int) -> None:
    rng = random.Random(1)
    parts = [(text(rng, 3), text(rng, WORDS_PER_SECTION)) for _ in range(sections)]
    (directory / "a.md").write_text("".join(f"# {title}\n\n{body}.\n\n" for title, body in parts))
    (directory / "a.mbox").write_text("".join(f"From - Mon Jan 1 00:00:00 2024\nSubject: {title}\n\n{body}\n\n" for title, body in parts))
    (directory / "a.csv").write_text("n,text\n" + "".join(f"{row},{text(rng, 8)}\n" for row in range(sections * ROWS_PER_SECTION)))
    for ending in ["docx", "odt", "epub", "rtf", "pptx"]:
        subprocess.run(["pandoc", "--quiet", "-s", "-f", "commonmark", "a.md", "-o", f"a.{ending}"], cwd=directory, check=True)
    for source, ending in [("a.odt", "pdf"), ("a.csv", "xlsx"), ("a.csv", "ods")]:
        subprocess.run(["soffice", "--headless", "--convert-to", ending, source], cwd=directory, check=True, capture_output=True)


def measure(server: Node, path: pathlib.Path) -> None:
    """GNU time reports the larger peak of the command and its parser."""
    command = ["time", "--format", "%U %S %M", server.binary, "import", "large", path, "--dry-run", "--url", server.url]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    user, system, kib = map(float, done.stderr.split()[-3:])
    outcome = next((line for line in done.stdout.splitlines() if path.name in line), f"{path}: {done.stderr.splitlines()[0]}")
    print(f"{user + system:6.2f} s {kib / 1024:5.0f} MiB  {outcome.removeprefix(str(server.scratch))}", flush=True)


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.add_argument("binary", type=pathlib.Path, nargs="?")
    with Node(parser.parse_args().binary) as server:
        for sections in [SECTIONS, 10 * SECTIONS]:
            (directory := server.scratch / str(sections)).mkdir()
            write_files(directory, sections)
            for path in sorted(directory.iterdir()):
                measure(server, path)
        (bomb := server.scratch / "3-gib.md.gz").write_bytes(gzip.compress(b"a word.\n" * (1 << 17)) * 3_072)
        measure(server, bomb)


if __name__ == "__main__":
    main()
