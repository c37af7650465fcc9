"""Every query of the alerts and of the dashboard is about metrics and labels that a real server has."""

import collections
import http.client
import json
import math
import pathlib
import re
import sys
import time
from collections.abc import Iterator

import pytest
import yaml

import chart

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "clients"))

from certificates import Authority  # noqa: E402
from quiver_server import Server, ServerError, find_binary, free_ports  # noqa: E402

#: By metric, the labels of its series.
Series = dict[str, list[dict[str, str]]]

#: Labels that Prometheus gives to what it scrapes.
OF_THE_TARGET = {"job", "namespace", "instance"}
#: Labels of which the recorded server does not have every value: it is well.
OF_FAILURES = {"status", "outcome", "reason"}
#: `name{label="value",...}`, where values may have braces.
SELECTOR = re.compile(r'(\w+)\{((?:"(?:\\.|[^"\\])*"|[^"}])*)\}')
MATCHER = re.compile(r'(\w+)(=~|=)"((?:\\.|[^"\\])*)"')
#: All else that the queries consist of.
WORDS = {
    *("and", "by", "group_left", "offset", "on", "or", "unless"),
    *("absent", "changes", "count", "histogram_quantile", "max", "min", "min_over_time", "predict_linear", "rate", "sum", "time"),
    "vector",
}


def queries() -> Iterator[tuple[str, str]]:
    """Every query, and what is shown with its results."""
    files = chart.CHART / "files"
    for group in yaml.safe_load((files / "alerts.yaml").read_text())["groups"]:
        for alert in group["rules"]:
            yield alert["expr"], alert["annotations"]["summary"].replace("$labels.", "")
    for panel in json.loads((files / "dashboard.json").read_text())["panels"]:
        for target in panel["targets"]:
            yield target["expr"], target.get("legendFormat", "")


def call(port: int, method: str, path: str, body: object = None) -> str:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    connection.request(method, path, json.dumps(body), {"content-type": "application/json"})
    answer = connection.getresponse()
    text = answer.read().decode()
    connection.close()
    assert answer.status == 200, text
    return text


def recall_measured(port: int) -> str:
    """The metrics, once they have the recall of searches. Few candidates make them walk through the graph."""
    hnsw = {"m": 4, "ef_construct": 4, "full_scan_threshold": 1}
    call(port, "PUT", "/collections/words", {"vectors": {"size": 16, "distance": "Euclid"}, "hnsw_config": hnsw})
    vectors = [[math.sin(number * at) for at in range(1, 17)] for number in range(1, 1001)]
    points = [{"id": number, "vector": vector} for number, vector in enumerate(vectors)]
    call(port, "PUT", "/collections/words/points?wait=true", {"points": points})
    for _ in range(600):
        call(port, "POST", "/collections/words/points/query", {"query": vectors[0], "limit": 3})
        if "quiver_recall{" in (exposition := call(port, "GET", "/metrics")):
            return exposition
        time.sleep(0.1)
    raise AssertionError("no recall was measured")


@pytest.fixture(scope="module")
def recorded(tmp_path_factory: pytest.TempPathFactory) -> Series:
    """What a server reports that has been written to and searched, over both transports."""
    try:
        binary = find_binary()
    except ServerError as error:
        pytest.skip(str(error))
    from qdrant_client import QdrantClient, models

    (peer_port,) = free_ports(1)
    arguments = ["--cluster", f"--peer-port={peer_port}"]
    settings = {"GPU__SEARCH": "true", "STORAGE__PERFORMANCE__RECALL_SAMPLE": "1"}
    settings["BACKUPS__PATH"] = str(tmp_path_factory.mktemp("backups"))
    # Only other nodes have to encrypt.
    settings |= Authority(tmp_path_factory.mktemp("tls")).sign("IP:127.0.0.1") | {"CLUSTER__P2P__ENABLE_TLS": "true"}
    pod = {"QUIVER_POD_IP": "127.0.0.1", "QUIVER_POD_MACHINE": "one"}
    with Server(binary, settings=settings, arguments=arguments, environment=pod) as server:
        call(server.http_port, "PUT", "/collections/books", {"vectors": {"size": 2, "distance": "Dot"}})
        call(server.http_port, "PUT", "/collections/books/points", {"points": [{"id": 1, "vector": [3, 4]}]})
        call(server.http_port, "POST", "/collections/books/points/query", {"query": [3, 4]})
        client = QdrantClient(port=server.http_port, grpc_port=server.grpc_port, prefer_grpc=True)
        client.upsert("books", [models.PointStruct(id=2, vector=[4, 3])])
        client.query_points("books", query=[3, 4])
        client.close()
        # The metrics of cold shards begin with the first offload, wake-up and check.
        call(server.http_port, "POST", "/collections/books/offload", {})
        call(server.http_port, "POST", "/collections/books/wake", {})
        call(server.http_port, "GET", "/backups/images")
        exposition = recall_measured(server.http_port)
    series: Series = collections.defaultdict(list)
    for metric, labels in re.findall(r"(?m)^(\w+)(?:\{(.*)\})? \S+$", exposition):
        series[metric].append({name: value for name, _, value in MATCHER.findall(labels)})
    # Those that begin with the first event.
    sources = "".join(path.read_text() for folder in ("src", "crates") for path in (chart.REPOSITORY / folder).rglob("*.rs"))
    for metric, label in re.findall(r'counter!\("(\w+)"(?:, "(\w+)" => \w+)?\)', sources):
        series[metric] = series[metric] or [{label: ""} if label else {}]
    series["up"] = [{}]
    return series


def matches(labels: dict[str, str], matchers: list[tuple[str, str, str]]) -> bool:
    """Whether the labels are there, and have such values."""
    return all(
        name in labels and (name in OF_FAILURES or re.fullmatch(value if sign == "=~" else re.escape(value), labels[name]))
        for name, sign, value in matchers
        if name not in OF_THE_TARGET
    )


def complaints(query: str, shown: str, series: Series) -> list[str]:
    """What is wrong with a query."""
    found, known = [], set(OF_THE_TARGET)
    for metric, inner in SELECTOR.findall(query):
        matchers = MATCHER.findall(inner)
        selected = [labels for labels in series.get(metric, []) if matches(labels, matchers)]
        known.update(*selected)
        if not selected:
            found.append(f"no server has {metric}{{{inner}}}")
        if "job" not in {name for name, *_ in matchers}:
            found.append(f"{metric} of any job")
    rest = re.sub(r"\[.*?\]|\b[\d.]+[smhd]?\b", "", SELECTOR.sub("", query))
    grouped = {label for group in re.findall(r"\b(?:by|on) \((.*?)\)", rest) for label in group.split(", ")}
    words = set(re.findall(r"\w+", rest)) - grouped - WORDS
    labels = (grouped | set(re.findall(r"\{\{ *(\w+) *\}\}", shown))) - known
    return found + [f"unknown word {word}" for word in sorted(words)] + [f"no label {label}" for label in sorted(labels)]


def test_every_query_is_about_what_a_server_reports(recorded: Series) -> None:
    every = list(queries())
    assert len(every) > 20
    assert {query: wrong for query, shown in every if (wrong := complaints(query, shown, recorded))} == {}


@pytest.mark.parametrize(
    "query, shown, complaint",
    [
        ('sum(quiver_redy{job="a"})', "", 'no server has quiver_redy{job="a"}'),
        ('quiver_points{job="a",id="books"}', "", 'no server has quiver_points{job="a",id="books"}'),
        ('cluster_voter{job="a",status="200"}', "", 'no server has cluster_voter{job="a",status="200"}'),
        ('sum by (id) (quiver_points{job="a"})', "", "no label id"),
        ('quiver_points{job="a"}', "{{ pod }}", "no label pod"),
        ("quiver_ready{}", "", "quiver_ready of any job"),
        ("quiver_ready == 0", "", "unknown word quiver_ready"),
    ],
)
def test_wrong_queries_are_detected(recorded: Series, query: str, shown: str, complaint: str) -> None:
    assert complaints(query, shown, recorded) == [complaint]
