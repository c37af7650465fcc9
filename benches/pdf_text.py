#!/usr/bin/env python3
"""Compares the text that `quiver import` stores for real PDF files with that of Poppler's `pdftotext`.

    benches/pdf_text.py --cache DIRECTORY "$(scripts/build)" "$(scripts/released-binary)"

The files are the first five of each listed Debian package that have text and at most 120 pages. `--pdf-oxide` adds that library,
which needs its package from PyPI.

A word is a run of two or more letters, or one Chinese or Japanese character. It is missing as often as it occurs less often than in
the reference. Running headers and footers are not counted: lines that are among the outer ones of three pages, apart from digits.

The passages of each further binary are classified by why the first binary gives them another ID. The first reason that applies counts.
"""

import argparse
import gzip
import importlib
import os
import pathlib
import re
import statistics
import subprocess
import sys
import unicodedata
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import NamedTuple

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "clients"))
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent / "libraries"))

import debian
from quiver_server import Server
from rest_calls import call

PACKAGES = """
    debian-faq debian-faq-de debian-faq-ru debian-refcard debian-history maint-guide-ja maint-guide-zh-tw
    ubuntu-packaging-guide-pdf-de ubuntu-packaging-guide-pdf-ru groff camlidl-doc freefem-doc ruby-prawn-doc bzip2-doc
    libtasn1-doc shared-mime-info fontconfig glpk-doc packaging-tutorial r-cran-sandwich r-cran-zoo r-cran-mvtnorm r-cran-expm
    libsuitesparse-doc libcdd-doc dbconfig-common cvs auctex zlib1g-dev gputils-doc asn1c-doc sdop xfig-doc mummer-doc velvet
    speex-doc dblatex-doc vsearch jmodeltest raxml maint-guide-zh-cn maint-guide-ru erlang-doc r-cran-rcpp r-cran-vegan
    r-cran-coin graphviz-doc fop-doc dia-common fonts-sil-gentiumplus-compact fonts-sil-abyssinica fonts-sil-ezra ghostscript-doc
    fonts-sil-charis fonts-sil-scheherazade fonts-sil-padauk fonts-sil-annapurna fonts-sil-harmattan
"""
UNSPACED = "\u3040-\u30ff\u3400-\u9fff"
Texts = dict[str, str]


class Passage(NamedTuple):
    id: str
    source: str
    page: int
    heading: str
    text: str


def pdftotext(content: bytes, *flags: str) -> str:
    return subprocess.run(["pdftotext", *flags, "-", "-"], input=content, capture_output=True, check=False).stdout.decode(errors="replace")


def collect(cache: pathlib.Path) -> list[pathlib.Path]:
    """Downloads the files once, and stores the reference texts beside them."""
    if not (cache / "complete").exists():
        seen: set[bytes] = set()
        for package in PACKAGES.split():
            if not (cache / "debian" / package).exists():
                debian.unpack([package], cache / "debian" / package)
            names: set[str] = set()
            for path in sorted((cache / "debian" / package).rglob("*.pdf*"), key=str):
                name = f"{package}--{path.name.removesuffix('.gz')}"
                if len(names) == 5 or name in names or path.is_symlink() or not name.endswith(".pdf"):
                    continue
                content = gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
                if content in seen or pdftotext(content, "-f", "121", "-l", "121") or len((text := pdftotext(content)).split()) < 50:
                    continue
                seen.add(content)
                names.add(name)
                (cache / name).write_bytes(content)
                (cache / name).with_suffix(".txt").write_text(text)
                (cache / name).with_suffix(".layout").write_text(pdftotext(content, "-layout"))
        (cache / "complete").touch()
    return sorted(cache.glob("*.pdf"))


def words(text: str) -> Counter[str]:
    text = re.sub(r"(?<=\w)[-\u2010\u00ad]\s*(?=\w)", "", unicodedata.normalize("NFKC", text).lower())
    return Counter(re.findall(rf"[{UNSPACED}]|[^\W\d_{UNSPACED}]{{2,}}", text))


def without_digits(text: str) -> str:
    return " ".join(re.sub(r"\d", " ", text).split())


def margins(path: pathlib.Path) -> list[list[str]]:
    """Returns the running headers and footers of each page."""
    pages = [[line for line in page.splitlines() if line.strip()] for page in path.with_suffix(".layout").read_text().split("\f")]
    outer = [{*lines[:2], *lines[-2:]} for lines in pages]
    counts = Counter(without_digits(line) for lines in outer for line in lines)
    return [[line for line in lines if counts[without_digits(line)] >= 3] for lines in outer]


def reference(path: pathlib.Path) -> Counter[str]:
    return words(path.with_suffix(".txt").read_text()) - words("\n".join(without_digits(line) for page in margins(path) for line in page))


def imported(binary: pathlib.Path, files: list[pathlib.Path]) -> list[Passage]:
    with Server(binary) as server:
        began = os.times().children_user
        subprocess.run([binary, "import", "pdf", *files, "--url", server.url], capture_output=True, check=False)
        print(f"{binary}: the import took {os.times().children_user - began:.0f} CPU s")
        points = call(server, "POST", "/collections/pdf/points/scroll", {"limit": 1_000_000})["points"]
    return [Passage(point["id"], *(point["payload"][key] for key in Passage._fields[1:])) for point in points]


def texts_of(passages: list[Passage]) -> Texts:
    """Returns the text of each file, with each heading once."""
    texts: Texts = defaultdict(str)
    headings = set()
    for passage in passages:
        texts[passage.source] += passage.text + " |\n"
        path = passage.heading.split(" > ")
        headings |= {(passage.source, *path[: level + 1]) for level in range(len(path))}
    for source, *_, heading in headings:
        texts[source] += heading + " |\n"
    return texts


def squeezed(text: str) -> str:
    """Removes white space, hyphens, the borders of cells and the variants of characters."""
    return re.sub(r"[\s|\u2010-]", "", unicodedata.normalize("NFKC", text))


def paragraphs(passages: list[Passage]) -> list[str]:
    return [paragraph for passage in passages for paragraph in passage.text.split("\n\n")]


def fault(old: Passage, before: list[Passage], page: list[Passage], after: list[Passage], wanted: str, running: list[str]) -> str | None:
    """Compares a passage with the new ones of its page and the page before, the old ones of the next page, and the reference."""
    own, now, text = paragraphs([old]), paragraphs(page), squeezed(old.text)
    first, last, whole = squeezed(own[0]), squeezed(own[-1]), "\n".join(map(squeezed, now))
    if words(old.text) - words(wanted) - words("\n".join(now + paragraphs(before))):
        return "had wrong words"
    outer = [part for part in [first, last] if part not in whole]
    has_margin = any(part.startswith(line) or part.endswith(line) for line in running if line for part in outer)
    if has_margin or ({first, last} & {*running}) - {*whole.splitlines()}:
        return "had a running header or footer"
    ends = [squeezed(part)[-30:] for part in own if len(part) > 20]
    starts = [part[:6] for part in map(squeezed, paragraphs(after)) if len(part) > 6]
    if any(end + start in whole and end + start not in text for end in ends for start in starts):
        return "cut a sentence at the end of a page"
    start = squeezed(re.split(r"(?<=[.!?:])\s|。", own[0])[0])
    if start not in whole and any(start in squeezed(part) for part in paragraphs(before)):
        return "cut a sentence at the end of a page"
    lines = [line for part in now for line in part.splitlines()]
    if any(" | " in line and line not in old.text and squeezed(line) in text for line in lines):
        return "had table rows without cells"
    if any(word not in old.text and squeezed(word) in text for word in re.findall(r"\S*[²³¹¼-¾⁰-₎]\S*", " ".join(now))):
        return "had lost superscripts or fractions"
    if any(pair.replace(" ", "") in " ".join(now) for pair in re.findall(rf"[{UNSPACED}] [{UNSPACED}]", old.text)):
        return "had spaces inside Chinese or Japanese text"
    return None


def changes(path: pathlib.Path, old: list[Passage], new: list[Passage]) -> Iterator[tuple[str, Passage]]:
    """Says for each old passage of a file whether it has kept its ID, or why not."""
    ids, pages = {passage.id for passage in new}, zip(path.with_suffix(".txt").read_text().split("\f"), margins(path), strict=True)
    for number, (wanted, running) in enumerate(pages, 1):
        before, now = ([passage for passage in new if passage.page == page] for page in [number - 1, number])
        was, after = ([passage for passage in old if passage.page == page] for page in [number, number + 1])
        yield from (("keep their ID", passage) for passage in was if passage.id in ids)
        faults = {one: fault(one, before, now, after, wanted, [*map(squeezed, running)]) for one in was if one.id not in ids}
        had = words("\n".join(paragraphs(was) + paragraphs(after)))
        lacks_words = (words(wanted) & words("\n".join(paragraphs(now)))) - had
        for passage, why in faults.items():
            twin = next((other for other in now if squeezed(other.text) == squeezed(passage.text)), None)
            if why:
                yield why, passage
            elif twin and twin.heading != passage.heading:
                yield "have another heading", passage
            elif twin and twin.text.split() == passage.text.split():
                yield "differ only in paragraph breaks", passage
            elif twin:
                yield "differ only in spaces, hyphens or variants of characters", passage
            elif lacks_words:
                yield "were on a page with missing words", passage
            elif any(faults.values()):
                yield "share a page with a faulty passage", passage
            else:
                yield "differ in boundaries or symbols", passage


def report_ids(old: list[Passage], new: list[Passage], files: list[pathlib.Path]) -> None:
    reasons: Counter[str] = Counter()
    for path in files:
        was, now = ([passage for passage in passages if passage.source == str(path)] for passages in [old, new])
        reasons.update(why for why, _ in changes(path, was, now))
    for why, count in reasons.most_common():
        print(f"  {count:6} of {len(old)} passages {why}")


def by_pdf_oxide(path: pathlib.Path) -> str:
    document = importlib.import_module("pdf_oxide").PdfDocument(str(path))
    return "\n".join(document.extract_text(page) for page in range(document.page_count()))


def report(name: str, texts: Texts, files: list[pathlib.Path]) -> None:
    rows = []
    for path in files:
        missing = (wanted := reference(path)) - words(texts[str(path)])
        rows.append((missing.total() / wanted.total(), path.name, [word for word, _ in missing.most_common(8)]))
    shares = [share for share, _, _ in rows]
    above = sum(share > 0.01 for share in shares)
    median, mean = statistics.median(shares), statistics.mean(shares)
    print(f"{name}: {above} of {len(files)} files miss more than 1 %; median {median:.2%}, mean {mean:.2%}")
    for share, file, examples in sorted(rows, reverse=True)[:above]:
        print(f"  {share:6.1%} {file}: {' '.join(examples):.80}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", type=pathlib.Path, nargs="*", metavar="BINARY")
    parser.add_argument("--cache", type=pathlib.Path, required=True)
    parser.add_argument("--pdf-oxide", action="store_true")
    arguments = parser.parse_args()
    files, first = collect(arguments.cache.resolve()), None
    for binary in arguments.binaries:
        passages = imported(binary, files)
        report(str(binary), texts_of(passages), files)
        if first:
            report_ids(passages, first, files)
        first = first or passages
    if arguments.pdf_oxide:
        report("pdf_oxide", {str(path): by_pdf_oxide(path) for path in files}, files)


if __name__ == "__main__":
    main()
