"""`quiver search` (docs/search.md), and what an import does so that questions find their answers."""

import contextlib
import json
import os
import pathlib
import pty
import shutil
import subprocess
import termios
from collections.abc import Iterator
from typing import Any

import pytest
from importing import Importer
from model_samples import RERANKER
from quiver_server import Server
from rest_calls import call
from test_mcp import tool
from test_model_sources import serving, stand_in

DOCUMENTS = pathlib.Path(__file__).parent / "documents"
MULTILINGUAL = "sentence-transformers/paraphrase-multilingual-MiniLM-L12-v2"
KETTLE = "How long is the kettle warranty?"


@pytest.fixture(scope="module")
def with_models() -> Iterator[Server]:
    starting = Server(arguments=["--model", MULTILINGUAL, "--model", RERANKER])
    starting.ready_timeout_s = 900
    with starting as running:
        yield running


@pytest.fixture
def embedder(with_models: Server, name: str, tmp_path: pathlib.Path) -> Importer:
    return Importer(with_models, name, tmp_path)


def copied(importer: Importer, *names: str) -> tuple[str, ...]:
    for name in names:
        shutil.copy(DOCUMENTS / name, importer.folder)
    return names


def command(importer: Importer, *arguments: str) -> list[str]:
    return [str(importer.server.binary), "search", importer.name, *arguments, "--url", importer.server.url]


def search(importer: Importer, *arguments: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(command(importer, *arguments), capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == code, done.stderr
    return done


def hits(importer: Importer, *arguments: str) -> list[dict[str, Any]]:
    return json.loads(search(importer, *arguments, "--json").stdout)


def sources(importer: Importer, *arguments: str) -> list[str]:
    return [hit["payload"]["source"] for hit in hits(importer, *arguments)]


def on_terminal(arguments: list[str], no_color: str = "") -> str:
    """The output on a terminal of 40 columns."""
    ours, theirs = pty.openpty()
    termios.tcsetwinsize(theirs, (24, 40))
    environment = os.environ | {"TERM": "xterm", "NO_COLOR": no_color}
    subprocess.run(arguments, stdout=theirs, stderr=theirs, env=environment, timeout=60, check=True)
    os.close(theirs)
    output = b""
    with contextlib.suppress(OSError):
        while part := os.read(ours, 4096):
            output += part
    os.close(ours)
    return output.decode().replace("\r\n", "\n")


def test_an_import_erases_its_progress_bar_before_each_line(importer: Importer) -> None:
    server = importer.server
    output = on_terminal([str(server.binary), "import", importer.name, str(DOCUMENTS / "german.txt"), "--url", server.url])
    screen = "\n".join(line.rpartition("\x1b[2K")[2] for line in output.split("\n"))
    assert "KiB imported" in output and "KiB imported" not in screen and screen.startswith("language: ")


def test_hits_show_source_place_heading_and_text(importer: Importer) -> None:
    importer.run(*copied(importer, "heading-rerank.md", "front-matter.md"))
    assert (
        search(importer, KETTLE, "--limit", "1").stdout
        == f"1. heading-rerank.md, line 3\n   {KETTLE}\n   Two years from the day of purchase.\n"
    )
    only = json.dumps({"must": {"key": "source", "match": {"value": "front-matter.md"}}})
    assert sources(importer, "two", "years", "--filter", only) == ["front-matter.md"]
    nothing = search(importer, "zebra")
    assert (nothing.stdout, nothing.stderr, hits(importer, "zebra")) == ("", "no passage was found\n", [])


def test_a_terminal_gets_colors_and_wrapped_lines(importer: Importer) -> None:
    importer.run(importer.write("a.txt", "🎻 The violin is one of the oldest\nmusical instruments that we sell."))
    assert "\x1b[1;31minstruments\x1b[0m" in on_terminal(command(importer, "instrumnets"))
    assert (
        on_terminal(command(importer, "violin"), no_color="1")
        == "1. a.txt, line 1\n   🎻 The violin is one of the oldest\n   musical instruments that we sell.\n"
    )


def test_rows_and_code_are_shown_as_lines(importer: Importer) -> None:
    rows = ["Item | Price", *(f"item number {number} | {number}" for number in range(30)), "Zeppelin | 99"]
    code = ["def boil():", "    if cold:", "        heat()"]
    importer.run(importer.write("a.txt", "\n".join(rows)), importer.write("b.py", "\n".join(code)))
    assert search(importer, "zeppelin").stdout.splitlines()[1:] == [f"   {row}" for row in rows]
    assert search(importer, "boil").stdout.splitlines()[2:] == [f"   {line}" for line in code]


def test_control_characters_are_never_printed(importer: Importer) -> None:
    assert "\x1b" not in importer.run(importer.write("a.txt", "other"), importer.write("\x1b[2J.txt", ""))
    text = "\x1b[2J \x9b2J \x07\x08\x7f\r \u202e kettle"
    payload = {"text": text, "heading": text, "source": text}
    points = [{"id": 1, "vector": text, "payload": payload}, {"id": 2, "vector": text, "payload": {"other": text}}]
    importer.call("PUT", "/points?wait=true", {"points": points})
    for output in (on_terminal(command(importer, "kettle"), no_color="1"), search(importer, "kettle", "--json").stdout):
        assert output.count("kettle") >= 4 and output.replace("\n", "").isprintable()
    assert payload in [hit["payload"] for hit in hits(importer, "kettle")]


def test_errors_say_what_helps(importer: Importer) -> None:
    assert f"there is no collection `{importer.name}`" in search(importer, "a", code=2).stderr
    importer.run(importer.write("a.txt", "words"))
    for arguments, message in [
        ([" "], "the question is empty"),
        (["a", "--rerank"], "the server has no reranker"),
        (["a", "--filter", "source=a"], "a filter looks like"),
        (["a", "--using", "dense"], "`--using` takes words"),
    ]:
        assert message in search(importer, *arguments, code=2).stderr
    importer.call("PATCH", "", {"metadata": {"inference_models": None, "inference_options": None}})
    assert "cannot be searched by text" in search(importer, "a", code=2).stderr


@pytest.mark.parametrize(
    ("file", "choice", "questions"),
    [("japanese.txt", "japanese; stemmer: none", ["インストール"]), ("german.txt", "german; stemmer: german", ["Haus", "Koln", "Häsuer"])],
)
def test_the_language_is_detected(importer: Importer, file: str, choice: str, questions: list[str]) -> None:
    assert f"language: {choice}" in importer.run(*copied(importer, file))
    for question in questions:
        assert sources(importer, question) == [file]


def test_a_directory_may_mix_languages(importer: Importer) -> None:
    copied(importer, "japanese.txt", "german.txt", "heading-rerank.md")
    assert "stemmer: english, german" in importer.run(".")
    for question, file in [("インストール", "japanese.txt"), ("Haus", "german.txt"), ("cleaned", "heading-rerank.md")]:
        assert sources(importer, question) == [file]


def test_a_rare_language_is_named_and_its_words_are_found(importer: Importer) -> None:
    copied(importer, "japanese.txt", "german.txt", "heading-rerank.md", "tail.md", "tail2.md")
    assert "stemmer: english; too rare for a stemmer: german" in importer.run(".")
    assert (sources(importer, "インストール"), sources(importer, "Koln")) == (["japanese.txt"], ["german.txt"])


def test_the_language_can_be_given_for_a_new_collection(importer: Importer) -> None:
    path = importer.write("a.txt", "Häuser")
    assert "language: not detected; stemmer: english" in importer.run(path, "--dry-run")
    assert "the language is unknown" in importer.run(path, "--language", "germna", code=2)
    assert "at most 8" in importer.run(path, "--language", "de,en,fr,it,es,pt,nl,da,sv", code=2)
    importer.run(path, "--language", "de,French")
    assert sources(importer, "Haus") == [path]
    assert "1 unchanged" in importer.run(path, "--language", "german")
    assert "is set up for german, french" in importer.run(path, "--language", "ru", code=2)
    importer.call("PATCH", "", {"metadata": {"inference_options": {"words": {"language": "none"}}}})
    assert "1 points written" in importer.run(path)


def test_titles_file_names_and_numbers_are_words(importer: Importer) -> None:
    importer.run(*copied(importer, "front-matter.md"), importer.write("travel_expenses.txt", "Use form 1042."))
    assert "It lasts two years, see the terms." in [hit["payload"]["text"] for hit in hits(importer, "warranty")]
    for question in ("expenses", "1042"):
        assert [hit["payload"]["text"] for hit in hits(importer, question)] == ["Use form 1042."]
    assert sources(importer, "form", "--filter", '{"must": {"key": "text", "match": {"text": "1042"}}}') == ["travel_expenses.txt"]


def test_the_reranker_sees_headings(embedder: Importer) -> None:
    embedder.run(*copied(embedder, "heading-rerank.md"))
    done = search(embedder, KETTLE, "--rerank", "--limit", "1")
    assert "Two years" in done.stdout and done.stderr == ""
    assert "Two years" in json.dumps(tool(embedder.server, "search", collection=embedder.name, query=KETTLE)["passages"][0])


def test_an_english_reranker_gets_a_warning_for_german(embedder: Importer) -> None:
    embedder.run(*copied(embedder, "german.txt"))
    assert "trained on English only" in search(embedder, "Haus", "--rerank").stderr
    embedder.call("PATCH", "", {"metadata": {"inference_options": None}})
    assert "trained on English only" in search(embedder, "Haus", "--rerank").stderr


def test_the_end_of_a_passage_is_embedded(embedder: Importer) -> None:
    assert "only in part" not in embedder.run(*copied(embedder, "tail.md", "tail2.md"))
    first, second, *_ = hits(embedder, "Which animal ran away?", "--using", "dense")
    assert "kangaroo" in first["payload"]["text"] and first["score"] > second["score"]
    assert sources(embedder, "Which animal ran away?")[0] == "tail.md"
    assert " 0 points written, 0 updated" in embedder.run("tail.md", "tail2.md")


def test_divided_passages_fit_lose_nothing_and_know_their_lines(embedder: Importer) -> None:
    text = "".join(f"第{number}条は新しいパッケージについて定めます。" + "\n" * (1 + number % 3) for number in range(40))
    planned = embedder.run(embedder.write("a.txt", text), "--dry-run")
    embedder.run("a.txt")
    parts = embedder.values("line", "text")
    assert f"a.txt: {len(parts)} points" in planned
    assert [word for _, part in parts for word in part.split()] == text.split()
    assert all(text.split("\n")[line - 1] == part.split("\n")[0] for line, part in parts)
    assert max(call(embedder.server, "POST", "/models/tokens", {"model": MULTILINGUAL, "texts": embedder.texts()})["tokens"]) <= 128


def test_divided_passages_are_numbered_in_reading_order(embedder: Importer) -> None:
    # The digits take many more tokens than the words, so only some parts are divided again.
    text = "1 2 3 4 5 6 7 8 9 . " * 22 + "The international organization communicates. " * 12
    embedder.run(embedder.write("a.txt", text))
    numbers, parts = zip(*embedder.values("sequence", "text"), strict=True)
    assert numbers == tuple(range(len(parts))) and " ".join(parts).split() == text.split()


def test_text_that_is_not_embedded_whole_is_named(embedder: Importer) -> None:
    rows = embedder.write("a.csv", f"id,text\n1,short\n2,{'long ' * 200}\n")
    assert "is not split: a.csv line 3\n" in embedder.run(rows, "--id", "id")
    report = embedder.run(embedder.write("b.md", f"# {'1+a/' * 90}\n\nThe text.\n"))
    assert "heading is shortened to leave room for the text: b.md line 3" in report and " 1 points written" in report


def test_a_model_is_added_after_a_first_import(embedder: Importer) -> None:
    files = copied(embedder, "tail.md", "german.txt")
    embedder.run(*files, "--model", "qdrant/bm25")
    assert "would be embedded" in embedder.run(*files, "--model", MULTILINGUAL, "--dry-run")
    assert f"`quiver embed {embedder.name} --model {MULTILINGUAL}`" in embedder.run(*files)
    embedder.run(*files, "--model", MULTILINGUAL)
    assert all(set(point["vector"]) == {"dense", "words"} for point in embedder.points())
    assert sources(embedder, "old buildings")[0] == "german.txt"
    assert " 0 points written" in embedder.run(*files)


def test_a_collection_of_version_0_1_keeps_its_points(embedder: Importer) -> None:
    """Version 0.1.0 imported these two files with `--name docs`, and exported the collection."""
    embedder.run(str(DOCUMENTS / "imported-by-0.1.jsonl"))
    copied(embedder, "tail.md", "german.txt")
    report = embedder.run(".", "--name", "docs")
    # The points have got their sequence numbers, and have kept their IDs and vectors.
    before = embedder.points()
    assert "0 points written, 2 updated, 0 unchanged, 0 removed" in report and "a new one would split: docs/tail.md line 3" in report
    embedder.call("POST", "/points/delete?wait=true", {"filter": {}})
    embedder.run(".", "--name", "docs")
    for old, new in zip(before, embedder.points(), strict=True):
        assert (old["id"], old["payload"], old["vector"]["words"]) == (new["id"], new["payload"], new["vector"]["words"])


def test_rows_that_an_endpoint_refuses_are_named_and_the_rest_is_imported(tmp_path: pathlib.Path) -> None:
    def answer(request: Any) -> tuple[int, bytes]:
        texts = json.loads(request.rfile.read(int(request.headers["Content-Length"])))["input"]
        if any(len(text) > 100 for text in texts):
            return 400, b'{"error": {"message": "the input is too long"}}'
        return 200, json.dumps({"data": [{"index": at, "embedding": [1, 1]} for at in range(len(texts))]}).encode()

    with stand_in(answer) as url, serving({"name": "m", "url": url}) as server:
        importer, long = Importer(server, "c", tmp_path), "long " * 30
        # The first rows fill a whole batch.
        report = importer.run(importer.write("a.csv", "\n".join(["text", *[long] * 32, "first", long, "last"])), code=2)
        assert "a.csv: lines 2 to 33: the server refuses it" in report and "a.csv: line 35: the server refuses it" in report
        assert importer.texts() == ["first", "last"]
