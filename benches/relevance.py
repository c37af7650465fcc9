"""Relevance on judged questions, by `quiver import` and `quiver eval`: the four usual queries, with and without typos.

    scripts/bench relevance --judged FOLDER

The folder has documents.jsonl (id, title, text), queries.jsonl (id, text) and qrels.txt: see docs/eval.md.
"""

import json
import pathlib
import random
import re
import statistics
import string
import subprocess
import sys

from harness import cli
from harness.servers import Node, Rest, cpu_seconds

MINILM, RERANKER = "sentence-transformers/all-MiniLM-L6-v2", "cross-encoder/ms-marco-MiniLM-L6-v2"
#: Options of BM25 beside those of an import.
WORDS: dict[str, dict[str, object]] = {
    "unstemmed": {"language": "none"},
    "whitespace": {"tokenizer": "whitespace"},
    "k-0.9-b-0.4": {"k": 0.9, "b": 0.4},
    "k-2": {"k": 2.0},
    "avg_len-256": {"avg_len": 256},
}
Template = dict[str, object]


def search(using: str, **more: object) -> Template:
    return {"query": {"text": "{{text}}"}, "using": using} | more


def fused(fusion: Template, candidates: int = 50) -> Template:
    return {"prefetch": [search(using, limit=candidates) for using in ("dense", "words")], "query": fusion}


def reranked(**options: object) -> Template:
    reranker = {"text": "{{text}}", "model": RERANKER, "options": {"timeout_ms": 60_000} | options}
    return {"prefetch": {"query": {"text": "{{text}}"}, "limit": 20}, "query": reranker}


def add_words(server: Node) -> dict[str, Template]:
    """Copies the passages into a collection with a sparse vector for each set of options."""
    options = {name: {"avg_len": 100} | of for name, of in ({"default": {}} | WORDS).items()}
    server.call("PUT", "/collections/words", {"vectors": {}, "sparse_vectors": {name: {"modifier": "idf"} for name in options}})
    points = server.call("POST", "/collections/1000/points/scroll", {"limit": 100_000})["points"]
    for point in points:
        text = f"{point['payload'].get('heading', '')}\n{point['payload']['text']}"
        point["vector"] = {name: {"text": text, "model": "bm25", "options": of} for name, of in options.items()}
    for start in range(0, len(points), 200):
        server.call("PUT", "/collections/words/points", {"points": points[start : start + 200]})
    return {name: {"collection": "words", "using": name, "query": {"text": "{{text}}", "model": "bm25", "options": of}} for name, of in options.items()}


def with_typo(text: str, rng: random.Random) -> str:
    """Deletes, inserts, replaces or swaps a letter in one random word that has at least five."""
    word = rng.choice(list(re.finditer("[a-z]{5,}", text)))
    at, letter = rng.randrange(word.start(), word.end() - 1), rng.choice(string.ascii_lowercase)
    pair = text[at : at + 2]
    edits = [pair[1], pair[0] + letter + pair[1], letter + pair[1], pair[::-1]]
    return text[:at] + rng.choice([edit for edit in edits if edit != pair]) + text[at + 2 :]


def show_costs(server: Node, right: list[str], wrong: list[str]) -> None:
    """Compares the server's CPU time for searches by words, in turns."""
    rest = Rest(server, compressed=True)

    def cost(texts: list[str], **options: object) -> float:
        began = cpu_seconds(server)
        for text in texts * 3:
            rest.call("POST", "/collections/1000/points/query", {"query": {"text": text, "model": "", "options": options}, "using": "words"})
        return cpu_seconds(server) - began

    rounds = [(cost(right, fuzzy=False), cost(right), cost(wrong)) for _ in range(7)]
    without, misspelled = (statistics.median(one[at] / one[0] for one in rounds) for at in (1, 2))
    print(f"CPU time relative to a search without tolerance: {without:.2f} without typos, {misspelled:.2f} with typos", flush=True)


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.add_argument("--judged", type=pathlib.Path, required=True)
    parser.add_argument("--alternatives", action="store_true", help="compare the defaults with other settings instead")
    arguments = parser.parse_args()
    models = [{"name": MINILM}, {"name": "int8", "model": MINILM, "quantized": True}, {"name": RERANKER}]
    with Node(settings={"INFERENCE__MODELS": json.dumps(models), "INFERENCE__CACHED_QUERIES": 0}) as server:

        def run(*command: object) -> None:
            # Code 2: documents without a text were left out.
            if subprocess.run([server.binary, *map(str, command), "--url", server.url, "--timeout", "600"], check=False).returncode not in (0, 2):
                sys.exit(1)

        def compare(templates: dict[str, Template], queries: pathlib.Path = arguments.judged / "queries.jsonl") -> None:
            files = ["--queries", queries, "--judgements", arguments.judged / "qrels.txt", "--id-field", "id"]
            run("eval", "1000", *files, *(f"--template={name}={json.dumps(body)}" for name, body in templates.items()))

        run("import", "1000", arguments.judged / "documents.jsonl")
        both: Template = {"query": {"text": "{{text}}"}}
        if not arguments.alternatives:
            right, rng = [json.loads(line) for line in (arguments.judged / "queries.jsonl").read_text().splitlines()], random.Random(1)
            wrong = [query | {"text": with_typo(query["text"], rng)} for query in right]
            (server.scratch / "typos.jsonl").write_text("\n".join(map(json.dumps, wrong)))
            show_costs(server, [query["text"] for query in right], [query["text"] for query in wrong])
            exact = search("words", query={"text": "{{text}}", "model": "", "options": {"fuzzy": False}})
            for queries in [arguments.judged / "queries.jsonl", server.scratch / "typos.jsonl"]:
                compare({"both": both, "words": search("words"), "exact-words": exact, "dense": search("dense"), "reranked": reranked()}, queries)
            return
        for name, chars, model in [("500", 500, MINILM), ("whole", 100_000, MINILM), ("int8", 1_000, "int8")]:
            run("import", name, arguments.judged / "documents.jsonl", "--passage-chars", chars, "--model", model)
        compare(add_words(server))
        fusions = {f"rrf-{k}": fused({"rrf": {"k": k}}) for k in (2, 60)} | {"dbsf": fused({"fusion": "dbsf"})}
        compare({"default": both} | fusions | {f"passages-{name}": both | {"collection": name} for name in ("500", "whole")})
        compare({"dense": search("dense"), "int8": search("dense", collection="int8")})
        compare({"default": reranked()} | {f"rank_weight-{weight}": reranked(rank_weight=weight) for weight in (0, 1, 6)})


if __name__ == "__main__":
    main()
