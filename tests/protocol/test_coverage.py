"""Every heading in docs/protocol/ that states rules has tests, and tests name only headings that exist.

A file of this suite names its heading in the first line, and subheadings above their tests: `# --- Ties ---`. Other suites
cite a heading after the name of the index, docs/protocol.md, which links every heading.
"""

import pathlib
import re

TESTS = pathlib.Path(__file__).resolve().parents[1]
DOCS = TESTS.parent / "docs"


def sections():
    """The page, the heading and the text of each section."""
    for page in sorted((DOCS / "protocol").glob("*.md")):
        parts = re.split(r"^##+ (.+)$", page.read_text(), flags=re.MULTILINE)
        for index in range(1, len(parts), 2):
            yield page.name, parts[index], parts[index + 1]


def headings():
    """Each heading, and whether there is text below it."""
    return {heading: bool(text.strip()) for _, heading, text in sections()}


def named():
    """The headings that the tests name."""
    text = "\n".join(path.read_text() for path in [*TESTS.glob("*/*.py"), *TESTS.glob("it/*.rs")])
    found = re.findall(r'docs/protocol\.md, "(.+?)"|^# --- (.+) ---$', text, re.MULTILINE)
    return {cited or above for cited, above in found}


def test_every_heading_has_tests():
    assert {heading for heading, states_rules in headings().items() if states_rules} - named() == set()


def test_every_named_heading_exists():
    assert named() - headings().keys() == set()


def test_no_heading_occurs_twice():
    assert sorted(heading for _, heading, _ in sections()) == sorted(headings())


def test_the_index_links_every_heading():
    """Each entry also has the anchor of its heading, so that links to a section of the index keep working."""
    entries = re.findall(r'<a id="(.+?)"></a>\[(.+?)\]\(protocol/(.+?)#\1\)', (DOCS / "protocol.md").read_text())
    assert {(page, heading) for _, heading, page in entries} == {(page, heading) for page, heading, _ in sections()}
