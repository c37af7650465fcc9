"""Compares the text that `quiver import` stores for real PDF files with that of Poppler's `pdftotext`.

The files are the first five of each listed Debian package that have text and at most 120 pages. `--pdf-oxide` adds that library.

A word is a run of two or more letters, or one Chinese or Japanese character. It is missing as often as it occurs less often than in
the reference. Running headers and footers are not counted: lines that are among the outer ones of three pages, apart from digits.
"""

import gzip
import importlib
import os
import pathlib
import re
import statistics
import subprocess
import unicodedata
from collections import Counter, defaultdict

from harness import cli, datasets
from harness.servers import Node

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


def pdftotext(content: bytes, *flags: str) -> str:
    return subprocess.run(["pdftotext", *flags, "-", "-"], input=content, capture_output=True, check=False).stdout.decode(errors="replace")


def collect(cache: pathlib.Path) -> list[pathlib.Path]:
    """Downloads the files once, and stores the reference texts beside them."""
    if not (cache / "complete").exists():
        seen: set[bytes] = set()
        for package in PACKAGES.split():
            names: set[str] = set()
            for path in sorted(datasets.unpack_debian([package], cache / "debian" / package).rglob("*.pdf*"), key=str):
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


def imported(binary: pathlib.Path, files: list[pathlib.Path]) -> Texts:
    """Returns the text of each file, with each heading once."""
    with Node(binary) as server:
        began = os.times().children_user
        subprocess.run([server.binary, "import", "pdf", *files, "--url", server.url], capture_output=True, check=False)
        print(f"{binary}: the import took {os.times().children_user - began:.0f} CPU s")
        points = server.call("POST", "/collections/pdf/points/scroll", {"limit": 1_000_000})["points"]
    texts: Texts = defaultdict(str)
    headings = set()
    for passage in (point["payload"] for point in points):
        texts[passage["source"]] += passage["text"] + " |\n"
        path = passage["heading"].split(" > ")
        headings |= {(passage["source"], *path[: level + 1]) for level in range(len(path))}
    for source, *_, heading in headings:
        texts[source] += heading + " |\n"
    return texts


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
    parser = cli.Parser(__doc__)
    parser.binaries()
    parser.add_argument("--cache", type=pathlib.Path, default=datasets.DATA / "pdf", help="where the files are kept")
    parser.add_argument("--pdf-oxide", action="store_true")
    arguments = parser.parse_args()
    files = collect(arguments.cache.resolve())
    for binary in arguments.binaries or [cli.default_binary()]:
        report(str(binary), imported(binary, files), files)
    if arguments.pdf_oxide:
        report("pdf_oxide", {str(path): by_pdf_oxide(path) for path in files}, files)


if __name__ == "__main__":
    main()
