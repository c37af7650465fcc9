"""Search by words in several languages, and the share of text that a model never reads, on Debian's FAQ.

    apt-get download debian-faq-de debian-faq-ru debian-faq-ja debian-faq-zh-cn
    scripts/bench languages debian-faq*.deb

Each section becomes a file without its heading. The heading is the question, and that file is the only right answer.
Text that is never embedded is counted in characters other than spaces, with Hugging Face's tokenizer and not the server's.
"""

import pathlib
import re
import subprocess
import sys
import tempfile
from xml.etree import ElementTree

from harness import cli
from harness.servers import Node
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

MODEL, MODEL_TOKENS = "sentence-transformers/paraphrase-multilingual-MiniLM-L12-v2", 128


def words(element: ElementTree.Element) -> str:
    """The text without links to other sections, which quote their headings."""
    inner = "".join(("" if child.get("class") == "xref" else words(child)) + (child.tail or "") for child in element)
    return re.sub(r"\s+", " ", (element.text or "") + inner)


def write_sections(package: pathlib.Path, folder: pathlib.Path) -> dict[str, str]:
    """Returns the question of each file. Files are named by letters and digits that no question has."""
    questions: dict[str, str] = {}
    with tempfile.TemporaryDirectory() as unpacked:
        subprocess.run(["dpkg-deb", "--extract", package, unpacked], check=True)
        for page in sorted(pathlib.Path(unpacked).rglob("*.*.html")):
            for heading, *body in ElementTree.parse(page).iterfind(".//*[@class='section']"):
                text = "\n\n".join(words(part).strip() for part in body if part.get("class") not in ("section", "toc"))
                if heading.get("class") == "titlepage" and text.strip():
                    name = f"s{len(questions):04}.txt"
                    (folder / name).write_text(text, encoding="utf-8")
                    questions[name] = re.sub(r"^[\d.]+\s", "", words(heading))
    return questions


def reciprocal_rank(server: Node, question: str, answer: str) -> float:
    """Files are ranked by their best passages, and the first 10 count."""
    body = {"query": {"text": question}, "using": "words", "limit": 100, "with_payload": ["source"]}
    hits = server.call("POST", "/collections/faq/points/query", body)["points"]
    files = list(dict.fromkeys(hit["payload"]["source"] for hit in hits))[:10]
    return 1 / (files.index(answer) + 1) if answer in files else 0


def unread_share(texts: list[str]) -> float:
    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.enable_truncation(MODEL_TOKENS)
    unread = [text[max(end for _, end in tokenizer.encode(text).offsets) :] for text in texts]
    return len("".join("".join(unread).split())) / len("".join("".join(texts).split()))


def measure(server: Node, package: pathlib.Path, embeds: bool) -> str:
    with tempfile.TemporaryDirectory() as folder:
        questions = write_sections(package, pathlib.Path(folder))
        server.call("DELETE", "/collections/faq")
        subprocess.run([server.binary, "import", "faq", ".", "--url", server.url], cwd=folder, check=True, stdout=sys.stderr)
    mrr = sum(reciprocal_rank(server, question, answer) for answer, question in questions.items()) / len(questions)
    points = server.call("POST", "/collections/faq/points/scroll", {"limit": 100_000})["points"]
    texts = [f"{point['payload']['heading']}\n{point['payload']['text']}".lstrip() for point in points]
    unread = f", {unread_share(texts):.1%} never embedded" if embeds else ""
    return f"{len(questions)} questions, {len(texts)} passages, MRR@10 by words {mrr:.3f}{unread}"


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.add_argument("packages", type=pathlib.Path, nargs="+")
    parser.add_argument("--embed", action="store_true", help=f"import with {MODEL}, and count the text that it does not read")
    arguments = parser.parse_args()
    with Node(arguments=["--model", MODEL] if arguments.embed else []) as server:
        for package in arguments.packages:
            print(f"{package.stem}: {measure(server, package, arguments.embed)}")


if __name__ == "__main__":
    main()
