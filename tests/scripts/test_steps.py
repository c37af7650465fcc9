"""The summary of `make test` names everything that did not pass, and a failed step fails the run."""

import os
import pathlib
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]

SUITE = """
import pytest

@pytest.mark.parametrize("number", range(8))
def test_broken(number):
    assert False

def test_elsewhere():
    pytest.skip("the moon is down")
"""

REPORT = """<testsuites><testsuite>
<testcase classname="crate" name="good"><system-err>nothing is SKIPPED: here</system-err></testcase>
<testcase classname="crate" name="unsteady"><failure/><flakyFailure/></testcase>
<testcase classname="crate" name="broken"><failure/><rerunFailure/></testcase>
<testcase classname="crate" name="disk"><system-err>SKIPPED: it requires root</system-err></testcase>
</testsuite></testsuites>"""


def run_steps(cache, steps, skip=""):
    environment = os.environ | {"QUIVER_CACHE": str(cache), "SKIP_STEPS": skip, "PYTEST_ADDOPTS": ""}
    script = f". scripts/steps.sh\n{steps}\nsummarize"
    done = subprocess.run(["bash", "-c", script], cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True)
    return done.returncode, [" ".join(line.split()) for line in done.stdout.split("==> summary")[1].splitlines()[1:]]


def test_all_failed_and_skipped_python_tests_are_named(tmp_path):
    (tmp_path / "test_suite.py").write_text(SUITE)
    status, summary = run_steps(tmp_path, f"parallel_step suite env -C '{tmp_path}' '{sys.executable}' -m pytest -q\nstep later true")
    assert status == 1
    assert summary[0].startswith("later ok") and summary[1].startswith("suite FAILED")
    assert sum(line.startswith("FAILED test_suite.py::test_broken") for line in summary) == 8
    assert "test_elsewhere" in summary[-1] and summary[-1].endswith("the moon is down")


def test_flaky_failed_and_skipped_rust_tests_are_named(tmp_path):
    status, summary = run_steps(tmp_path, f"""echo '{REPORT}' >"$logs/rust.xml"\nstep rust false""")
    assert status == 1
    assert summary[1:] == [
        "FLAKY crate unsteady - it passed only when it was retried",
        "FAILED crate broken",
        "SKIPPED crate disk - it requires root",
    ]


def test_a_skipped_step_is_listed_and_does_not_fail_the_run(tmp_path):
    assert run_steps(tmp_path, "step slow false", skip="slow") == (0, ["slow skipped SKIP_STEPS names it"])
