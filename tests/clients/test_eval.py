"""`quiver eval` measures what trec_eval measures, from files as people have them."""

import http.server
import json
import pathlib
import subprocess
import threading
from typing import Any

import pytest
from pages import Shell, blocks
from quiver_server import Server
from rest_calls import call

DOCUMENTS, QUERIES = 30, range(1, 41)
#: nDCG, recall and MRR of `ranking` by its step and cutoff: the means by pytrec_eval 0.5.11, and their intervals by SciPy's
#: percentile bootstrap with 200,000 resamples. Both without the five queries that have no relevant document.
ORACLE = {
    (7, 10): [(0.22032, 0.1786, 0.2636), (0.301905, 0.2638, 0.341), (0.462857, 0.3643, 0.5695)],
    (7, 3): [(0.147559, 0.0966, 0.2027), (0.099048, 0.0724, 0.1248), (0.390476, 0.2667, 0.519)],
    (11, 10): [(0.241599, 0.1947, 0.2898), (0.335238, 0.3019, 0.3695), (0.445544, 0.3401, 0.5577)],
    "11 minus 7": [(0.021279, -0.0173, 0.0584), (0.033333, -0.0143, 0.0762), (-0.017313, -0.0596, 0.0284)],
}
SEVEN, ELEVEN = (f'step{step}={{"query": "{{{{step{step}}}}}"}}' for step in (7, 11))


def ranking(query: int, step: int) -> list[int]:
    return [(query + step * rank) % DOCUMENTS for rank in range(DOCUMENTS)]


def evaluate(server: Server, folder: pathlib.Path, *flags: str, url: str | None = None) -> subprocess.CompletedProcess[str]:
    command = [server.binary, "eval", "--url", url or server.url, "--queries", "queries", "--judgements", "qrels", *flags]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=60, check=False)


def report(server: Server, folder: pathlib.Path, *flags: str, url: str | None = None) -> dict[str, Any]:
    done = evaluate(server, folder, "--json", *flags, url=url)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def assert_measures(found: dict[str, Any], expected: list[tuple[float, float, float]]) -> None:
    for name, (mean, low, high) in zip(("ndcg", "recall", "mrr"), expected, strict=True):
        assert found[name]["mean"] == pytest.approx(mean, abs=1e-6)
        assert [found[name]["low"], found[name]["high"]] == pytest.approx([low, high], abs=(high - low) / 25)


@pytest.fixture(scope="module")
def ranked(server: Server, tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    """Each document is an axis, so a query's vector dictates the ranking. In `passages` it has 9 points of nearly that score."""
    for name, passages in [("axes", 1), ("passages", 9)]:
        call(server, "PUT", f"/collections/{name}", {"vectors": {"size": DOCUMENTS, "distance": "Dot"}})
        points = [
            {"id": document * passages + part, "vector": [(axis == document) * (1 - part / 1e4) for axis in range(DOCUMENTS)]}
            | {"payload": {"of": {"document": document}}}
            for document in range(DOCUMENTS)
            for part in range(passages)
        ]
        call(server, "PUT", f"/collections/{name}/points?wait=true", {"points": points})
    folder = tmp_path_factory.mktemp("ranked")
    vectors = {(query, step): [50 - ranking(query, step).index(axis) for axis in range(DOCUMENTS)] for query in QUERIES for step in (7, 11)}
    lines = [json.dumps({"id": query, "step7": vectors[query, 7], "step11": vectors[query, 11]}) for query in QUERIES]
    (folder / "queries").write_text("\n".join(lines))
    judged = [(query, document) for query in QUERIES for document in range(DOCUMENTS) if (query + document) % 3 == 0]
    (folder / "qrels").write_text("".join(f"{query} 0 {document} {(document * query + document // 3) % 5 - 1}\n" for query, document in judged))
    return folder


def test_measures_intervals_and_differences_are_the_oracles(server: Server, ranked: pathlib.Path) -> None:
    found = report(server, ranked, "axes", "--template", SEVEN, "--template", ELEVEN)
    seven, eleven = found["templates"]
    assert (found["queries"], found["left_out"], seven["name"], seven["difference"]) == (35, 5, "step7", None)
    assert_measures(seven, ORACLE[7, 10])
    assert_measures(eleven, ORACLE[11, 10])
    assert_measures(eleven["difference"], ORACLE["11 minus 7"])
    assert 0 < seven["median_ms"] <= seven["p95_ms"] and len(seven["by_query"]) == 35


def test_the_best_passage_of_a_document_counts(server: Server, ranked: pathlib.Path) -> None:
    elsewhere = SEVEN.replace('{"query"', '{"collection": "passages", "query"')
    for row in report(server, ranked, "axes", "--id-field", "of.document", "--at", "3", "--template", SEVEN, "--template", elsewhere)["templates"]:
        assert_measures(row, ORACLE[7, 3])


@pytest.fixture(scope="module")
def docs(server: Server) -> None:
    settings = {"sparse_vectors": {"words": {"modifier": "idf"}}, "metadata": {"inference_models": {"words": "qdrant/bm25"}}}
    call(server, "PUT", "/collections/docs", settings)
    points = [
        {"id": key, "vector": {"words": {"text": text, "model": "qdrant/bm25"}}, "payload": {"source": f"d,{key}", "text": text}}
        for key, text in enumerate(["wing flutter", "wing of a bird", "heat transfer"])
    ]
    call(server, "PUT", "/collections/docs/points?wait=true", {"points": points})


TEXTS = '{"id": "a", "text": "\\"wing\\", flutter"}\n\n{"id": 2, "text": "heat"}\n'
QRELS = "a 0 d,1 1\n2 0 d,2 1\n"


@pytest.mark.parametrize(
    ("queries", "qrels"),
    [
        (TEXTS, QRELS),
        (TEXTS.replace('"id"', '"_id"'), "query-id\tcorpus-id\tscore\na\td,1\t1\n2\td,2\t1\n"),
        ('a\t"wing", flutter\n2\theat\n', "a\tQ0\td,1\t1\n2\tQ0\td,2\t1\n"),
        ('\ufeffQuery,QID\r\n"""wing"", flutter",a\r\n,\r\nheat,2\r\n', 'grade,document,query\n1,"d,1",a\n1,"d,2",2\n'),
        ("a;wing, flutter\n2;heat\n", "a;d,1\n2;d,2\n"),
    ],
)
def test_forms_of_files(server: Server, docs: None, tmp_path: pathlib.Path, queries: str, qrels: str) -> None:
    (tmp_path / "queries").write_text(queries)
    (tmp_path / "qrels").write_text(qrels)
    (words,) = report(server, tmp_path, "docs", "--id-field", "source")["templates"]
    assert words["name"] == "words" and {key: row["mrr"] for key, row in words["by_query"].items()} == {"a": 0.5, "2": 1}


@pytest.mark.parametrize(
    ("queries", "qrels", "flags", "message"),
    [
        (TEXTS, QRELS, [], "`--id-field`"),
        (TEXTS, QRELS, ["--id-field", "nothing"], "in the field `nothing`"),
        (TEXTS, QRELS, ["--template", "dense"], "needs a dense vector"),
        (TEXTS, QRELS, ["--template", 'x={"query": "{{txet}}"}'], "template x, query 2: the query has no `txet`"),
        (TEXTS, QRELS, ["--template", 'x={"query": [1]}'], "placeholder"),
        (TEXTS, "b 0 1 1\n", [], "no relevant document for any of the 2 queries"),
        (TEXTS, QRELS + "2 0 1 high\n", [], "line 3: the grade `high`"),
        (TEXTS, QRELS + "2 0 1\n", [], "line 3 has 3 columns"),
        (TEXTS + TEXTS, QRELS, [], "line 4: a second query has the id a"),
    ],
)
def test_mistakes_are_named(server: Server, docs: None, tmp_path: pathlib.Path, queries: str, qrels: str, flags: list[str], message: str) -> None:
    (tmp_path / "queries").write_text(queries)
    (tmp_path / "qrels").write_text(qrels)
    done = evaluate(server, tmp_path, "docs", *flags)
    assert done.returncode == 2 and message in done.stderr, done.stderr


def test_built_in_templates_follow_from_the_collection_and_the_models(server: Server, tmp_path: pathlib.Path) -> None:
    """A mock stands for a server with models."""
    params = {"vectors": {"b": {"size": 2, "distance": "Cosine"}}, "sparse_vectors": {"a": {}}}
    config = {"params": params, "metadata": {"inference_models": {"a": "qdrant/bm25", "b": "mini"}}}
    models = [{"name": "mini", "kind": "text"}, {"name": "cross", "kind": "reranker"}]
    results = {"/models": {"models": models}, "/collections/c": {"config": config}, "/collections/c/points/query": {"points": [{"id": 1}]}}
    bodies = []

    class Mock(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps({"result": results[self.path]}).encode())

        def do_POST(self) -> None:
            bodies.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.do_GET()

    (tmp_path / "queries").write_text("q\t{{id}}")
    (tmp_path / "qrels").write_text("q 0 1 1")
    with http.server.HTTPServer(("127.0.0.1", 0), Mock) as mock:
        threading.Thread(target=mock.serve_forever, args=[0.01], daemon=True).start()
        found = report(server, tmp_path, "c", "--candidates", "15", url=f"http://127.0.0.1:{mock.server_port}")
        mock.shutdown()
    words, dense = ({"query": {"text": "{{id}}", "model": model}, "using": vector} for vector, model in [("a", "qdrant/bm25"), ("b", "mini")])
    both = {"prefetch": [words | {"limit": 50}, dense | {"limit": 50}], "query": {"rrf": {"k": 10}}}
    reranked = {"prefetch": both | {"limit": 15}, "query": {"text": "{{id}}", "model": "cross", "options": {"timeout_ms": 60000}}}
    assert [row["name"] for row in found["templates"]] == ["words", "dense", "both", "reranked"]
    assert bodies[-4:] == [body | {"limit": 10, "with_payload": False} for body in (words, dense, both, reranked)]


def test_the_page(server: Server, docs: None, tmp_path: pathlib.Path) -> None:
    (tmp_path / "queries.jsonl").write_text(TEXTS)
    (tmp_path / "qrels.txt").write_text(QRELS)
    (tmp_path / "unstemmed.json").write_text(blocks("docs/eval.md", "json")[0])
    commands = [block.replace("quiver eval", f"quiver eval --url {server.url}") for block in blocks("docs/eval.md")]
    printed = Shell(tmp_path).run_all(commands)
    assert "MRR@10" in printed and "0.750 [0.500, 1.000]" in printed and "difference to words" in printed
