"""Every command of the README is run by tests/package/readme.py, or is listed there with the reason why it cannot run."""

import pathlib
import re
import runpy

import markdown_it

ROOT = pathlib.Path(__file__).resolve().parents[2]


def commands(page):
    """Python blocks are left out, because all of them are run. Inline code counts unless it is only a name."""
    for token in markdown_it.MarkdownIt().parse(page):
        if token.type in ("code_block", "fence") and token.info != "python":
            for line in filter(str.strip, token.content.splitlines()):
                command, _, comment = line.partition(" # ")
                yield command.strip()
                yield from re.findall(r"\bmake [\w-]+", comment)
        for span in token.children or []:
            if span.type == "code_inline" and re.search(r"[ (=]|^scripts/", span.content):
                yield span.content


def test_commands_are_found_in_blocks_comments_and_sentences():
    page = "Run `a b`, `c()` or `scripts/d` on `name`.\n\n    e  # or make f\n\n    g\n\n```sh\nh\n```\n```python\ni\n```\n"
    assert list(commands(page)) == ["a b", "c()", "scripts/d", "e", "make f", "g", "h"]


def test_every_command_is_run_or_listed():
    tests = runpy.run_path(str(ROOT / "tests" / "package" / "readme.py"))
    assert set(commands((ROOT / "README.md").read_text())) == tests["RUN"] | set(tests["NOT_RUN"]), "update tests/package/readme.py"
