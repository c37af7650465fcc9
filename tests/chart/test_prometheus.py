"""A real Prometheus scrapes real servers as docs/observe.md says, and evaluates the alerts and the dashboard."""

import contextlib
import itertools
import json
import pathlib
import shutil
import sys
from collections.abc import Iterator
from typing import Any

import grpc
import pytest
import yaml

import chart
from prometheus import Prometheus

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "clients"))

from certificates import Authority  # noqa: E402
from pages import blocks  # noqa: E402
from quiver_server import Server, ServerError, find_binary  # noqa: E402

KEY, LOOK_ONLY = "change-me", "look-only"
#: What Grafana puts into the dashboard's queries. The range has several scrapes.
VARIABLES = {"$job": "quiver", "$namespace": "", "$__rate_interval": "5s"}
#: Alerts that depend on the machine's disk and speed, of which other programs take their part.
OF_THE_MACHINE = {"QuiverDiskNearlyFull", "QuiverDiskFills", "QuiverSearchesSlow"}

#: Panels about searches through a graph, for which these collections are too small.
OF_GRAPHS = {"Search recall", "Default hnsw_ef"}


@pytest.fixture
def nodes(tmp_path: pathlib.Path) -> Iterator[list[Server]]:
    """Two servers with keys. Clients of the second one have to encrypt."""
    try:
        find_binary()
    except ServerError as error:
        pytest.skip(str(error))
    keys = {"SERVICE__API_KEY": KEY, "SERVICE__READ_ONLY_API_KEY": LOOK_ONLY}
    authority = Authority(tmp_path)
    tls = authority.sign("IP:127.0.0.1") | {"SERVICE__ENABLE_TLS": "true"}
    with Server(settings=keys) as plain, Server(settings=keys | tls, ca_cert=authority.cert) as encrypted:
        yield [plain, encrypted]


def scraping(node: Server) -> dict[str, Any]:
    """The settings in the docs, for this node."""
    (text,) = blocks("docs/observe.md", "yaml")
    if node.tls:
        text = text.replace("# scheme:", "scheme:").replace("# tls_config:", "tls_config:")
    settings: dict[str, Any] = yaml.safe_load(text)
    (job,) = settings["scrape_configs"]
    # Jobs have different names. The alerts go by the label.
    job["static_configs"] = [{"targets": [f"127.0.0.1:{node.http_port}"], "labels": {"job": job["job_name"]}}]
    job["job_name"] = node.url
    return settings


def call(node: Server, method: str, path: str, body: object) -> None:
    connection = node.connect()
    with contextlib.closing(connection):
        connection.request(method, f"/collections/books{path}", json.dumps(body), {"api-key": KEY})
        answer = connection.getresponse()
        assert answer.status == 200, answer.read()


def use(node: Server, number: int) -> None:
    """Writes a point and searches, and calls something over gRPC."""
    call(node, "PUT", "/points", {"points": [{"id": number, "vector": [number, 1]}]})
    call(node, "POST", "/points/query", {"query": [1, 1]})
    if not node.tls:
        with grpc.insecure_channel(f"127.0.0.1:{node.grpc_port}") as channel:
            channel.unary_unary("/qdrant.Collections/List")(b"", timeout=30, metadata=[("api-key", KEY)])


def dashboard() -> Iterator[tuple[str, str]]:
    """The title of each panel with each of its queries, as Grafana sends them."""
    for panel in json.loads((chart.CHART / "files" / "dashboard.json").read_text())["panels"]:
        for target in panel["targets"]:
            query = target["expr"]
            for variable, value in VARIABLES.items():
                query = query.replace(variable, value)
            yield panel["title"], query


def test_alerts_and_dashboard(nodes: list[Server], tmp_path: pathlib.Path) -> None:
    shutil.copy(chart.CHART / "files" / "alerts.yaml", tmp_path)
    for node in nodes:
        call(node, "PUT", "", {"vectors": {"size": 2, "distance": "Dot"}})
    settings = [scraping(node) for node in nodes]
    config = settings[0] | {
        "global": {"scrape_interval": "200ms", "evaluation_interval": "200ms"},
        "scrape_configs": [job for one in settings for job in one["scrape_configs"]],
    }
    numbers = itertools.count()
    with Prometheus(tmp_path, config) as monitor:

        def has_samples() -> bool:
            for node in nodes:
                use(node, next(numbers))
            samples = monitor.query('count_over_time(rest_responses_total{endpoint=~".*/query"}[5s]) >= 5')
            return len(samples) == len(nodes)

        monitor.wait_until("there are samples of both nodes", has_samples)
        has_data = lambda query: any(one["value"][1] != "NaN" for one in monitor.query(query))  # noqa: E731
        assert {title for title, query in dashboard() if not has_data(query)} == OF_GRAPHS

        alerts = monitor.alerts()
        assert len(alerts) > 10 and {alert["health"] for alert in alerts.values()} == {"ok"}, alerts
        assert {name for name, alert in alerts.items() if alert["state"] != "inactive"} <= OF_THE_MACHINE

        for node in nodes:
            node.kill()

        def is_noticed() -> bool:
            alerts = monitor.alerts()
            return all(alerts[name]["state"] == "pending" for name in ("QuiverDown", "QuiverNodeNotReady"))

        monitor.wait_until("the loss of all nodes is noticed", is_noticed)
