"""Tests of the alerts: which of them fire in which state of a cluster, and that their links lead somewhere."""

import json
import pathlib
import re
import subprocess

import yaml

import chart
import prometheus

ALERTS = chart.CHART / "files" / "alerts.yaml"

#: What each of two healthy nodes reports for three hours, one value a minute, in promtool's notation.
HEALTHY = {
    "up": "1x180",
    "quiver_ready": "1x180",
    "process_start_time_seconds": "1000x180",
    "quiver_replicas_without_majority": "0x180",
    "quiver_replicas_failed": "0x180",
    "quiver_diverged": "0x180",
    "quiver_nodes_on_machine": "1x180",
    "quiver_shards_short_of_replicas": "0x180",
    "collection_active_replicas_min": "1x180",
    "collection_dead_replicas": "0x180",
    "quiver_disk_free_bytes": "90000000000-1000000x180",
    "quiver_disk_reserve_bytes": "536870912x180",
    "memory_active_bytes": "5000000000x180",
    "quiver_memory_limit_bytes": "9000000000x180",
    "quiver_gpu_ready": "1x180",
    "quiver_archive_ready": "1x180",
    "quiver_archive_cleaning_blocked": "0x180",
    "quiver_archive_lag_seconds": "900x180",
    "quiver_archive_interval_seconds": "900x180",
    "quiver_last_backup_timestamp_seconds": "0x180",
    "quiver_backup_interval_seconds": "86400x180",
    "quiver_images_missing": "0x180",
    'quiver_image_loads_total{outcome="done"}': "0+6x180",
    'quiver_offloads_total{outcome="done"}': "0+6x180",
    'quiver_offloads_total{outcome="interrupted"}': "0+6x180",
    # In 30 days. The clock begins at 0.
    "quiver_certificate_expiry_timestamp_seconds": "2592000x180",
    'quiver_tail_vectors{collection="books"}': "500x180",
    'quiver_recall{collection="books",vector="title"}': "0.975x180",
    'quiver_measured_recall_count{collection="books",vector="title"}': "0+60x180",
    "quiver_recall_target": "0.98x180",
    "quiver_index_healed_points_total": "0x180",
    'quiver_proposals_total{outcome="applied"}': "0+600x180",
    # Held back while an index lags, and then taken.
    'quiver_proposals_total{outcome="failed"}': "0+6000x180",
    # Past the rate limits of callers.
    'quiver_refused_total{reason="rate"}': "0+600x180",
    'rest_responses_total{endpoint="/collections/{name}/points/query",status="200"}': "0+600x180",
    # Mistakes of callers, and probes, are no failures.
    'rest_responses_total{endpoint="/collections/{name}",status="404"}': "0+600x180",
    'rest_responses_total{endpoint="/readyz",status="503"}': "0+600x180",
    'grpc_responses_total{endpoint="/qdrant.Points/Query",status="0"}': "0+600x180",
    'grpc_responses_total{endpoint="/qdrant.Points/Query",status="3"}': "0+600x180",
    'grpc_responses_duration_seconds_bucket{endpoint="/qdrant.Points/Query",le="0.5"}': "0+598x180",
    'grpc_responses_duration_seconds_bucket{endpoint="/qdrant.Points/Query",le="5"}': "0+600x180",
    'grpc_responses_duration_seconds_bucket{endpoint="/qdrant.Points/Query",le="+Inf"}': "0+600x180",
    # A snapshot may take its time.
    'rest_responses_duration_seconds_bucket{endpoint="/collections/{name}/snapshots",le="5"}': "0x180",
    'rest_responses_duration_seconds_bucket{endpoint="/collections/{name}/snapshots",le="+Inf"}': "0+600x180",
}
SLOW = 'rest_responses_duration_seconds_bucket{endpoint="/collections/{name}/points/query",le='

#: A state; the nodes that differ from healthy ones, and in what; the alerts that fire at some minutes.
CASES: list[tuple[str, str, dict[str, str], dict[int, set[str]]]] = [
    ("healthy", "", {}, {30: set(), 180: set()}),
    ("a node is not ready", "b", {"quiver_ready": "1x60 0x20 1x90"}, {69: set(), 72: {"QuiverNodeNotReady"}, 90: set()}),
    ("a node recovers its data", "b", {"up": "1x60 0x120", "quiver_ready": "1x60 stale"}, {72: {"QuiverNodeNotReady"}}),
    (
        "no node is ready",
        "ab",
        {"quiver_ready": "1x60 0x120"},
        {64: set(), 67: {"QuiverDown"}, 72: {"QuiverDown", "QuiverNodeNotReady"}},
    ),
    (
        "all pods are gone",
        "ab",
        {metric: values.replace("x180", "x60 stale") for metric, values in HEALTHY.items()},
        {64: set(), 67: {"QuiverDown"}},
    ),
    (
        "a node diverges, and is restarted later",
        "b",
        {"quiver_diverged": "0x60 1x30 stale", "quiver_ready": "1x60 0x30 stale", "up": "1x91 0x89"},
        {60: set(), 62: {"QuiverNodeDiverged"}, 75: {"QuiverNodeDiverged", "QuiverNodeNotReady"}, 110: {"QuiverNodeNotReady"}},
    ),
    ("an update", "ab", {"process_start_time_seconds": "1000x60 5000x120"}, {61: set(), 90: set()}),
    (
        "a process that ends again and again",
        "b",
        {"process_start_time_seconds": "1x60 2x5 3x5 4x110"},
        {68: set(), 75: {"QuiverRestarts"}, 150: set()},
    ),
    ("two pods on one machine", "ab", {"quiver_nodes_on_machine": "1x60 2x120"}, {70: set(), 80: {"QuiverNodesShareMachine"}}),
    ("an election", "ab", {"quiver_replicas_without_majority": "0x60 3 0x120"}, {61: set(), 64: set()}),
    (
        "two of three replicas are lost",
        "b",
        {"quiver_replicas_without_majority": "0x60 3x120"},
        {61: set(), 64: {"QuiverShardWithoutMajority"}},
    ),
    (
        "the only replica of a shard is lost",
        "ab",
        {"collection_active_replicas_min": "1x60 0x120", "collection_dead_replicas": "0x60 1x120"},
        {61: set(), 64: {"QuiverShardUnreachable"}},
    ),
    (
        "the node with the only replica of a shard is cut off",
        "ab",
        {
            "collection_active_replicas_min": "1x60 0x120",
            "collection_dead_replicas": "0x60 1x120",
            'collection_active_replicas_min{instance="c"}': "1x180",
            'quiver_ready{instance="c"}': "1x60 0x120",
        },
        {61: set(), 64: {"QuiverShardUnreachable"}},
    ),
    (
        "the only replica of a shard moves",
        "b",
        {"collection_active_replicas_min": "1x60 0x120", "collection_dead_replicas": "0x60 1x120"},
        {180: set()},
    ),
    ("there are no shards", "ab", {"collection_active_replicas_min": "0x180"}, {180: set()}),
    ("a replica moves", "ab", {"quiver_shards_short_of_replicas": "0x60 1x10 0x110"}, {69: set(), 80: set()}),
    ("a replica too few", "ab", {"quiver_shards_short_of_replicas": "0x60 1x120"}, {77: {"QuiverReplicasMissing"}}),
    ("a replica that fails", "a", {"quiver_replicas_failed": "0x60 1x120"}, {64: set(), 67: {"QuiverReplicaFailed"}}),
    (
        "every tenth write is refused",
        "ab",
        {'quiver_refused_total{reason="memory"}': "_x60 0+66x120"},
        {62: set(), 75: {"QuiverWritesRefused"}},
    ),
    (
        "no write is taken",
        "ab",
        {'quiver_refused_total{reason="disk"}': "0+6x180", 'quiver_proposals_total{outcome="applied"}': "_x180"},
        {4: set(), 15: {"QuiverWritesRefused"}},
    ),
    ("less than 2 GiB", "b", {"quiver_disk_free_bytes": "2000000000x180"}, {4: set(), 6: {"QuiverDiskNearlyFull"}}),
    (
        "a GB until writes are refused",
        "b",
        {"quiver_disk_free_bytes": "20000000000x180", "quiver_disk_reserve_bytes": "19000000000x180"},
        {4: set(), 6: {"QuiverDiskNearlyFull"}},
    ),
    # 80 GB in 20 hours, and in 30.
    ("a disk that fills", "b", {"quiver_disk_free_bytes": "80000000000-66000000x180"}, {75: {"QuiverDiskFills"}}),
    ("a disk that fills slowly", "b", {"quiver_disk_free_bytes": "80000000000-44000000x180"}, {180: set()}),
    (
        "an upload of 20 GB",
        "b",
        {"quiver_disk_free_bytes": "80000000000x60 78000000000-2000000000x9 60000000000x110"},
        dict.fromkeys(range(60, 180, 10), set()),
    ),
    (
        "little memory left",
        "b",
        {"memory_active_bytes": "5000000000x60 8500000000x120"},
        {65: set(), 75: {"QuiverMemoryNearlyFull"}},
    ),
    (
        "more vectors than the index takes",
        "b",
        {'quiver_tail_vectors{collection="books"}': "0+1000x180"},
        {50: set(), 60: {"QuiverIndexBehind"}},
    ),
    (
        "an index that is built anew",
        "b",
        {'quiver_tail_vectors{collection="books"}': "0x10 1000000-8000x120 0x50"},
        {30: set(), 60: set(), 120: set()},
    ),
    (
        "REST calls fail",
        "b",
        {'rest_responses_total{endpoint="/collections/{name}/points",status="500"}': "0x60 0+600x120"},
        {65: set(), 75: {"QuiverCallsFail"}},
    ),
    (
        "gRPC calls fail",
        "b",
        {'grpc_responses_total{endpoint="/qdrant.Points/Upsert",status="14"}': "0x60 0+600x120"},
        {65: set(), 75: {"QuiverCallsFail"}},
    ),
    (
        "every fiftieth search is slow",
        "ab",
        {f'{SLOW}"1"}}': "0+588x180", f'{SLOW}"5"}}': "0+600x180", f'{SLOW}"+Inf"}}': "0+600x180"},
        {14: set(), 20: {"QuiverSearchesSlow"}},
    ),
    ("too many searches", "b", {"quiver_search_refused_total": "0x60 0+5x120"}, {65: set(), 75: {"QuiverSearchesRefused"}}),
    ("a short peak", "b", {"quiver_search_refused_total": "0x60 0+5x3 15x117"}, {65: set(), 75: set()}),
    (
        "recall below its target",
        "b",
        {'quiver_recall{collection="books",vector="title"}': "0.98x60 0.9x120"},
        {85: set(), 95: {"QuiverRecallLow"}},
    ),
    (
        "no target for recall",
        "ab",
        {'quiver_recall{collection="books",vector="title"}': "0.5x180", "quiver_recall_target": "0x180"},
        {180: set()},
    ),
    (
        "an index is healed",
        "b",
        {"quiver_index_healed_points_total": "0x60 55x120"},
        {59: set(), 65: {"QuiverPointsWereUnreachable"}, 130: set()},
    ),
    ("no GPU", "b", {"quiver_gpu_ready": "0x180"}, {9: set(), 11: {"QuiverGpuNotReady"}}),
    ("damage", "b", {"quiver_damage_found_total": "_x60 3x120"}, {59: set(), 65: {"QuiverDamageFound"}, 175: {"QuiverDamageFound"}}),
    ("a full bucket", "b", {"quiver_archive_ready": "1x60 0x120"}, {65: set(), 75: {"QuiverArchiveNotReady"}}),
    ("a bucket that hangs", "b", {"quiver_archive_lag_seconds": "0+60x180"}, {24: set(), 28: {"QuiverArchiveLags"}}),
    ("one cleaning is skipped", "b", {"quiver_archive_cleaning_blocked": "0x30 1x60 0x90"}, {90: set(), 125: set()}),
    ("cleaning stays blocked", "b", {"quiver_archive_cleaning_blocked": "0x30 1x150"}, {115: set(), 125: {"QuiverArchiveCleaningBlocked"}}),
    # The clock begins at 0.
    ("no backup for a day", "ab", {"quiver_last_backup_timestamp_seconds": "-86400x180"}, {115: set(), 125: {"QuiverBackupOverdue"}}),
    (
        "no backups by themselves",
        "ab",
        {"quiver_last_backup_timestamp_seconds": "-86400x180", "quiver_backup_interval_seconds": "0x180"},
        {180: set()},
    ),
    ("an image is deleted", "b", {"quiver_images_missing": "0x60 1x60 0x60"}, {64: set(), 67: {"QuiverImagesMissing"}, 125: set()}),
    (
        "images cannot be loaded",
        "b",
        {'quiver_image_loads_total{outcome="failed"}': "_x60 1+2x60 121x60"},
        {68: set(), 73: {"QuiverWakeUpsFail"}, 130: set()},
    ),
    (
        "images cannot be written",
        "b",
        {'quiver_offloads_total{outcome="failed"}': "_x60 1+2x60 121x60"},
        {73: set(), 78: {"QuiverOffloadsFail"}, 130: set()},
    ),
    (
        "the archive is away for two minutes",
        "ab",
        {'quiver_image_loads_total{outcome="failed"}': "_x60 1+5x2 11x118", 'quiver_offloads_total{outcome="failed"}': "_x60 1+2x2 5x118"},
        dict.fromkeys(range(60, 84, 2), set()),
    ),
    (
        "all shards become cold",
        "ab",
        {metric: values.replace("x180", "x60 stale") for metric, values in HEALTHY.items() if "collection=" in metric}
        | {"collection_active_replicas_min": "1x60 0x120", "quiver_archive_lag_seconds": "900x60 0x120"},
        {65: set(), 90: set(), 180: set()},
    ),
    (
        "a certificate that is renewed an hour late",
        "b",
        {"quiver_certificate_expiry_timestamp_seconds": f"{14 * 86400 + 3600}x120 7776000x60"},
        {59: set(), 61: {"QuiverCertificateExpires"}, 119: {"QuiverCertificateExpires"}, 125: set()},
    ),
    ("the first panic", "b", {"panics_total": "_x60 1x120"}, {59: set(), 65: {"QuiverPanicked"}, 125: set()}),
    ("another panic", "b", {"panics_total": "1x90 2x90"}, {80: set(), 95: {"QuiverPanicked"}, 155: set()}),
    (
        "a restart, and then as much damage and as many panics as before",
        "ab",
        {metric: values.replace("x180", "x1500") for metric, values in HEALTHY.items()}
        | {
            "process_start_time_seconds": "0x1400 84060x100",
            "quiver_damage_found_total": "1x1400 _x20 1x80",
            "panics_total": "1x1400 _x20 1x80",
        },
        {1390: {"QuiverDamageFound"}, 1410: set(), 1450: {"QuiverDamageFound", "QuiverPanicked"}},
    ),
]


def promtool(*arguments: str | pathlib.Path) -> str:
    """What promtool prints; it must succeed."""
    command = [prometheus.folder() / "promtool", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def series(name: str, labels: dict[str, str]) -> str:
    """The series with the labels that it lacks: `a{b="c"}` and {"b": "d", "e": "f"} make `a{b="c",e="f"}`."""
    metric, _, own = name.removesuffix("}").partition("{")
    more = [f"{key}={json.dumps(value)}" for key, value in labels.items() if f"{key}=" not in own]
    return f"{metric}{{{','.join([own, *more] if own else more)}}}"


def scenario(name: str, nodes: str, differences: dict[str, str], firing: dict[int, set[str]]) -> dict[str, object]:
    """A test of promtool. Releases of the same name and of the same namespace are down."""
    reported = {
        series(metric, {"job": "vectors-quiver", "namespace": "search", "instance": node}): values
        for node in "ab"
        for metric, values in {**HEALTHY, **(differences if node in nodes else {})}.items()
    }
    for job, namespace in (("other", "search"), ("vectors-quiver", "other")):
        reported[series("quiver_ready", {"job": job, "namespace": namespace, "instance": "a"})] = "0x180"
    return {
        "name": name,
        "interval": "1m",
        "input_series": [{"series": one, "values": values} for one, values in reported.items()],
        "promql_expr_test": [
            {
                "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
                "eval_time": f"{minute}m",
                "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in sorted(alerts)],
            }
            for minute, alerts in firing.items()
        ],
    }


def installed() -> str:
    """The rules that the chart installs, as a file for Prometheus."""
    objects = chart.render(chart.merged(chart.KEY, {"prometheusRule": {"enabled": True}}))
    return json.dumps(chart.one(objects, "PrometheusRule")["spec"])


def test_alerts_fire_when_they_should_and_only_then(tmp_path: pathlib.Path) -> None:
    (tmp_path / "rules.yaml").write_text(installed())
    tests = [scenario(*case) for case in CASES]
    (tmp_path / "tests.yaml").write_text(
        json.dumps({"rule_files": ["rules.yaml"], "evaluation_interval": "1m", "tests": tests})
    )
    promtool("test", "rules", tmp_path / "tests.yaml")


def test_the_file_works_without_the_chart() -> None:
    assert "SUCCESS" in promtool("check", "rules", ALERTS)
    of_the_release = json.dumps('job="vectors-quiver",namespace="search"')[1:-1]
    anywhere = installed().replace(of_the_release, json.dumps('job="quiver"')[1:-1])
    assert json.loads(anywhere) == yaml.safe_load(ALERTS.read_text())


def links() -> dict[str, str]:
    """By the name of each alert, the page and heading that help."""
    (group,) = yaml.safe_load(ALERTS.read_text())["groups"]
    return {rule["alert"]: rule["annotations"]["runbook_url"] for rule in group["rules"]}


def test_every_alert_has_a_case() -> None:
    fired = {alert for *_, firing in CASES for some in firing.values() for alert in some}
    assert fired == set(links())


def anchors(page: pathlib.Path) -> set[str]:
    """The links to a page's headings, as GitHub makes them, and its explicit anchors."""
    headings = re.findall(r"(?m)^#+ (.*)$", page.read_text())
    explicit = re.findall(r'<a id="([^"]+)">', page.read_text())
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings} | set(explicit)


def test_every_alert_links_a_heading_that_helps() -> None:
    for link in links().values():
        page, _, heading = link.partition("#")
        assert page.startswith("docs/") and heading in anchors(chart.REPOSITORY / page), link


def test_the_links_of_released_alerts_still_work() -> None:
    """Installed rules keep linking to the headings of their release, so a renamed heading keeps an explicit anchor."""
    released = """
        a-backup-is-overdue a-certificate-expires a-node-is-not-ready a-node-restarts-again-and-again
        a-replica-cannot-be-opened a-shard-has-no-majority calls-fail data-are-damaged memory-is-nearly-full
        replicas-are-missing searches-are-refused searches-are-slow searches-miss-points the-archive-takes-nothing
        the-disk-is-nearly-full the-gpu-is-not-used the-log-has-a-panic vectors-wait-for-the-index writes-are-refused
    """
    assert set(released.split()) - anchors(chart.REPOSITORY / "docs" / "troubleshoot.md") == set()


def test_links_between_pages_lead_somewhere() -> None:
    listed = subprocess.check_output(["git", "ls-files", "*.md"], cwd=chart.REPOSITORY, text=True).splitlines()
    lost = []
    for page in (chart.REPOSITORY / path for path in listed):
        for link in re.findall(r"\]\((?!\w+:)([^)\s]*)\)", page.read_text()):
            path, _, heading = link.partition("#")
            target = (page.parent / path).resolve() if path else page
            if not target.exists() or (heading and heading not in anchors(target)):
                lost.append(f"{page.relative_to(chart.REPOSITORY)}: {link}")
    assert lost == []


def test_the_docs_list_every_alert() -> None:
    page = (chart.REPOSITORY / "docs" / "observe.md").read_text()
    assert re.findall(r"(?m)^\| `(Quiver\w+)` \|", page) == list(links())


def test_the_docs_quote_what_the_server_says() -> None:
    paths = [path for folder in ("src", "crates") for path in (chart.REPOSITORY / folder).rglob("*.rs")]
    # Long texts go on in the next line after a backslash.
    said = re.sub(r"\\\n\s*", "", "".join(path.read_text() for path in paths)).replace("`", "")
    page = (chart.REPOSITORY / "docs" / "troubleshoot.md").read_text()
    quoted = [text for text in re.findall(r"`([^`]+)`", page) if " " in text or text.startswith("quiver_")]
    commands = ("docker ", "journalctl ", "kubectl ", "quiver ", "smartctl ")
    quoted = [" ".join(text.split()) for text in quoted if not text.startswith(commands)]
    assert len(quoted) > 30
    parts = [part for text in quoted for part in re.split(r" ?\.\.\. ?|FILE:LINE|\{.*\}", text)]
    assert [part for part in parts if part not in said] == []
