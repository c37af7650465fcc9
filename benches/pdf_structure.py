"""Measures the table cells, headings and words that `quiver import` gets right in PDF files, and its CPU time.

Each NAME.pdf in the directory has its ground truth in NAME.html: headings as `h1` to `h6`, and tables whose header cells are `th`.

Cells: a cell counts if it has a header and is numeric, which means digits and signs with at most three letters at the end. It is
under its header if a passage has it as a whole cell, and consecutive cells above it, among the first eight rows of that table, spell
the lowest header of its column. It is under all its headers if they also spell the group headers. Texts are compared by their
letters and digits, and values also by where their digits are interrupted. The row of a cell is not checked.

Headings: the distinct parts of a file's `heading` fields are compared with the ground truth, without section numbers. Headings
with `class=optional` count neither as missed nor as wrong.

Words: a word is lost as often as it occurs less often than with the first reader, not counting repeated headings and table headers.
It is gone if it is also too rare in the whole text without spaces, so that it has not just been joined or divided differently, or
taken for a repeated header.
"""

import html
import html.parser
import os
import pathlib
import re
import subprocess
import unicodedata
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import dropwhile, groupby

from harness import cli
from harness.servers import Node

HEADER_ROWS = 8
#: A value, and the headers of its column from top to bottom.
Cell = tuple[str, tuple[str, ...]]


@dataclass
class Document:
    """What a reader made of one file."""

    passages: list[str] = field(default_factory=list)
    headings: list[str] = field(default_factory=list)


def tokens(text: str) -> list[str]:
    return re.findall(r"\d+|[^\W\d_]+", unicodedata.normalize("NFKC", text).lower())


def key(text: str) -> str:
    return "".join(tokens(text))


def heading_key(text: str) -> str:
    return key(re.sub(r"^\W*(\d[\d.]*|([IVX]+|[A-Za-z])[.)]\s)", "", text))


class Truth(html.parser.HTMLParser):
    """The headings and the numeric cells of a ground truth file, in which all elements are closed."""

    def __init__(self, source: str) -> None:
        super().__init__()
        self.headings: dict[str, str] = {}
        self.optional: set[str] = set()
        self.cells: list[Cell] = []
        self.text, self.row = "", 0
        self.attributes: dict[str, str | None] = {}
        #: The header at each row and column of the current table, or "" for a data cell.
        self.grid: dict[tuple[int, int], str] = {}
        self.feed(source)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        if tag == "table":
            self.grid, self.row = {}, 0
        elif re.fullmatch(r"h\d|t[hd]", tag):
            self.text, self.attributes = "", dict(attrs)

    def handle_data(self, data: str) -> None:
        self.text += data

    def handle_endtag(self, tag: str) -> None:
        if tag == "tr":
            self.row += 1
        elif tag in {"th", "td"}:
            self.add_cell(is_header=tag == "th")
        elif re.fullmatch(r"h\d", tag) and self.attributes.get("class") == "optional":
            self.optional.add(heading_key(self.text))
        elif re.fullmatch(r"h\d", tag) and heading_key(self.text):
            self.headings[heading_key(self.text)] = self.text

    def add_cell(self, is_header: bool) -> None:
        column = next(at for at in range(len(self.grid) + 1) if (self.row, at) not in self.grid)
        height, width = (int(self.attributes.get(name) or 1) for name in ("rowspan", "colspan"))
        self.grid |= {(self.row + down, column + right): key(self.text) * is_header for down in range(height) for right in range(width)}
        if not is_header and width == 1 and re.fullmatch(r"\W*\d[\d\W]*[a-zA-Z]{0,3}\W*", self.text):
            above = (self.grid.get((row, column), "") for row in range(self.row))
            if headers := tuple(header for header, _ in groupby(filter(None, above))):
                self.cells.append((" ".join(tokens(self.text)), headers))


def tables(passage: str) -> Iterator[list[list[str]]]:
    for block in re.split(r"\n\s*\n", passage):
        # A row of a passage begins with a pipe if its first cell is empty. Only Markdown has one at both ends.
        lines = [re.sub(r"^\|(.*)\|$", r"\1", line.strip()) for line in block.splitlines() if "|" in line]
        yield [re.split(r"(?<!\\)\|", line) for line in lines if key(line)]


def spellings(column: list[str]) -> set[str]:
    """Returns the texts of all runs of consecutive cells. A cell that repeats the one above it may be a merged one."""
    variants = column, [text for text, _ in groupby(filter(None, column))]
    return {"".join(cells[first:end]) for cells in variants for end in range(len(cells) + 1) for first in range(end)}


def score_cells(wanted: list[Cell], document: Document) -> tuple[int, list[Cell]]:
    """Returns how many cells are under all their headers, and the cells that are not even under the lowest one."""
    places: dict[str, list[set[str]]] = defaultdict(list)
    for rows in (rows for passage in document.passages for rows in tables(passage)):
        above: dict[int, list[str]] = defaultdict(list)
        for number, row in enumerate(rows):
            for column, text in enumerate(row):
                places[" ".join(tokens(text))].append(spellings(above[column]))
                if number < HEADER_ROWS:
                    above[column].append(key(text))

    def take(value: str, headers: set[str]) -> bool:
        place = next((place for place in places[value] if place & headers), None)
        if place:
            places[value].remove(place)
        return bool(place)

    rest = [(value, headers) for value, headers in wanted if not take(value, {"".join(headers)})]
    missed = [(value, headers) for value, headers in rest if not take(value, {"".join(headers[at:]) for at in range(len(headers))})]
    return len(wanted) - len(rest), missed


def score_headings(truth: Truth, document: Document) -> tuple[list[str], list[str]]:
    """Returns the missed headings and the wrong ones."""
    found = {heading_key(heading): heading for heading in document.headings}
    missed = [text for name, text in truth.headings.items() if name not in found]
    return missed, [text for name, text in found.items() if name not in truth.headings and name not in truth.optional]


def words(document: Document) -> list[str]:
    lines, seen = list(document.headings), set[str]()
    for passage in document.passages:
        own = passage.splitlines()
        lines += dropwhile(seen.__contains__, own) if "|" in passage else own
        seen.update(own)
    return tokens(re.sub(r"(?<=[^\W\d])[-\u2010\u00ad]\s*(?=[^\W\d])", "", "\n".join(lines)))


def score_words(first: Document, later: Document) -> tuple[Counter[str], Counter[str]]:
    """Returns the words that are lost, and those of them that are gone."""
    before = Counter(words(first))
    lost, joined = before - Counter(words(later)), key(" ".join(later.headings + later.passages))
    return lost, +Counter({word: before[word] - joined.count(word) for word in lost})


def from_markdown(source: str) -> Document:
    source = re.sub(r"<!--.*?-->|!\[[^]]*]\([^)]*\)|(?<=])\(\w+:[^)]*\)|</?(sup|sub|u|b|i|mark)>|\*\*", "", source)
    source = html.unescape(re.sub(r"<br ?/?>", " ", source))
    heading = re.compile(r"^\f?#+ +(.*)", re.MULTILINE)
    return Document([heading.sub("", source)], [text.strip("_* ") for text in heading.findall(source)])


def imported(binary: pathlib.Path, files: list[pathlib.Path], flags: list[str]) -> tuple[dict[str, Document], float]:
    """Returns the documents by name, and the CPU seconds of the import and of the programs that it ran."""
    with Node(binary) as server:
        began = os.times()
        command = [server.binary, "import", "pdf", *files, "--model", "bm25", "--url", server.url, *flags]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        ended = os.times()
        if result.returncode:
            print(f"{binary} ended with code {result.returncode}: {result.stderr[-500:]}")
        points = server.call("POST", "/collections/pdf/points/scroll", {"limit": 1_000_000})["points"]
    documents = {path.stem: Document() for path in files}
    seen = set()
    for passage in sorted((point["payload"] for point in points), key=lambda payload: payload.get("sequence", 0)):
        name = pathlib.Path(passage["source"]).stem
        documents[name].passages.append(passage["text"])
        # A heading that is directly followed by a subheading is never the last part.
        parts = passage.get("heading", "").split(" > ")
        for level, part in enumerate(parts):
            if part and (path := (name, *parts[: level + 1])) not in seen:
                seen.add(path)
                documents[name].headings.append(part)
    return documents, ended.children_user + ended.children_system - began.children_user - began.children_system


def share(part: int, whole: int) -> str:
    return f"{part / max(whole, 1):.1%} ({part} of {whole})"


def report_structure(truths: dict[str, Truth], documents: dict[str, Document], verbose: bool) -> None:
    cells = {name: score_cells(truth.cells, documents[name]) for name, truth in truths.items()}
    total = sum(len(truth.cells) for truth in truths.values())
    shares = [1 - len(cells[name][1]) / len(truth.cells) for name, truth in truths.items() if truth.cells]
    print(f"  cells under their header: {share(total - sum(len(missed) for _, missed in cells.values()), total)}")
    print(f"  the same, as the mean of {len(shares)} files: {sum(shares) / max(len(shares), 1):.1%}")
    print(f"  cells under all their headers: {share(sum(complete for complete, _ in cells.values()), total)}")
    headings = {name: score_headings(truth, documents[name]) for name, truth in truths.items()}
    total = sum(len(truth.headings) for truth in truths.values())
    right = total - sum(len(missed) for missed, _ in headings.values())
    print(f"  headings: recall {share(right, total)}, precision {share(right, right + sum(len(wrong) for _, wrong in headings.values()))}")
    if verbose:
        for name, (_, lacking) in sorted(cells.items(), key=lambda item: -len(item[1][1])):
            if examples := list({headers: f"{value} under {'/'.join(headers)}" for value, headers in lacking}.values()):
                print(f"    {name} misses {len(lacking)} of {len(truths[name].cells)} cells: {'; '.join(examples):.200}")
        for name, lists in headings.items():
            for kind, texts in zip(("missed", "wrong"), lists, strict=True):
                if texts:
                    print(f"    {name} has {len(texts)} {kind} headings: {'; '.join(f'{text:.50}' for text in texts):.400}")


def report_words(first: dict[str, Document], documents: dict[str, Document]) -> None:
    scores = {name: score_words(first[name], document) for name, document in documents.items()}
    total = sum(len(words(document)) for document in first.values())
    for at, kind in enumerate(("lost", "gone")):
        counts = [score[at].total() for score in scores.values()]
        print(f"  words {kind}: {share(sum(counts), total)} in {sum(map(bool, counts))} files")
    for name, (lost, gone) in sorted(scores.items(), key=lambda item: -item[1][1].total()):
        if lost:
            examples = " ".join(word for word, _ in (gone or lost).most_common(8))
            print(f"    {name}: {lost.total()} lost, {gone.total()} gone: {examples:.100}")


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.add_argument("directory", type=pathlib.Path, help="the PDF files and their ground truth")
    parser.binaries()
    parser.add_argument("--flag", action="append", default=[], help="an argument for the import of the last binary, as in --flag=--keep")
    parser.add_argument("--markdown", type=pathlib.Path, action="append", default=[], metavar="DIR", help="also score each DIR/NAME.md")
    parser.add_argument("--verbose", action="store_true", help="list the missed cells, and the missed and wrong headings")
    arguments = parser.parse_intermixed_args()
    files = sorted(arguments.directory.resolve().glob("*.pdf"))
    if not files:
        parser.error(f"{arguments.directory} has no PDF files")
    truths = {path.stem: Truth(path.with_suffix(".html").read_text()) for path in files}
    binaries = arguments.binaries or ([] if arguments.markdown else [cli.default_binary()])
    runs: list[tuple[dict[str, Document], float]] = []
    for number, source in enumerate([*binaries, *arguments.markdown], 1):
        print(f"{source}: {len(files)} files")
        if number <= len(binaries):
            documents, seconds = imported(source, files, arguments.flag if number == len(binaries) else [])
            print(f"  CPU time: {seconds:.1f} s" + (f", {seconds / runs[0][1]:.2f} times the first" if runs else ""))
        else:
            paths = {name: source / f"{name}.md" for name in truths}
            documents, seconds = {name: from_markdown(path.read_text() if path.exists() else "") for name, path in paths.items()}, 0
        report_structure(truths, documents, arguments.verbose)
        if runs:
            report_words(runs[0][0], documents)
        runs.append((documents, seconds))


if __name__ == "__main__":
    main()
