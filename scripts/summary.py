"""Prints the summary of a run of scripts/steps.sh: every step, and every test that was skipped, needed a retry or failed."""

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

# These are the lines in which the test runners name a test that did not pass.
NOT_PASSED = re.compile(
    r"""^(FAILED|ERROR|SKIPPED|XFAIL)\ \S+\.py  # pytest
    | ^(FAIL|ERROR):\ test                      # unittest
    | ^\s*(not\ ok\ \d|ok\ \d.*\#\ SKIP|✖|﹣)    # node --test
    | ^\s+[✘-]\s+\d+\ tests/                    # Playwright
    """,
    re.VERBOSE,
)


def rust_tests(report: Path) -> Iterator[str]:
    """Reads nextest's JUnit report. A Rust test that cannot run on this machine prints `SKIPPED: reason` and passes."""
    for case in ElementTree.parse(report).iter("testcase"):
        name = f"{case.get('classname')} {case.get('name')}"
        elements = {element.tag for element in case}
        if elements & {"flakyFailure", "flakyError"}:
            yield f"FLAKY {name} - it passed only when it was retried"
        elif elements & {"failure", "error"}:
            yield f"FAILED {name}"
        elif skipped := re.search(r"^SKIPPED: (.*)", case.findtext("system-err", ""), re.MULTILINE):
            yield f"SKIPPED {name} - {skipped[1]}"


def ignored_rust_tests(listing: Path) -> Iterator[str]:
    """Reads nextest's list of tests, because its report omits the ignored ones."""
    for binary, suite in json.loads(listing.read_text())["rust-suites"].items():
        yield from (f"SKIPPED {binary} {name} - it is marked #[ignore]" for name, case in suite["testcases"].items() if case["ignored"])


def other_tests(log: Path) -> Iterator[str]:
    return (line.strip()[:300] for line in log.read_text(errors="replace").splitlines() if NOT_PASSED.search(line))


def main(logs: Path) -> int:
    steps = [line.split("\t") for line in (logs / "steps").read_text().splitlines()]
    # Failures come last, because viewers of CI logs often show only the end.
    for name, result, detail in sorted(steps, key=lambda step: step[1] == "FAILED"):
        print(f"    {name:<15} {result:<7} {detail}")
        for suffix, read in (("json", ignored_rust_tests), ("xml", rust_tests), ("log", other_tests)):
            path = logs / f"{name}.{suffix}"
            if path.exists() and path.stat().st_size:
                for line in read(path):
                    print(f"        {line}")
    return int(any(result == "FAILED" for _, result, _ in steps))


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
