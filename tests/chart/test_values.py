"""Values that the chart refuses, and the settings of Quiver in its schema."""

import re

import jsonschema
import pytest
import yaml

import chart
from chart import HelmError, merged

SCHEMA = yaml.load((chart.CHART / "values.schema.json").read_text(), Loader=chart.UniqueKeys)
#: Settings that are not in `config`, because the chart sets them or because they are secret.
SET_BY_THE_CHART = {
    # Its default is on the pod's volume.
    "audit.dir",
    "service.host",
    "service.http_port",
    "service.grpc_port",
    "service.api_key",
    "service.alt_api_key",
    "service.read_only_api_key",
    "service.jwt_jwks_file",
    "service.enable_tls",
    # Kubernetes has no certificate for its probes.
    "service.verify_https_client_certificate",
    "storage.storage_path",
    "storage.snapshots_path",
    "storage.snapshots_config.s3_config.access_key",
    "storage.snapshots_config.s3_config.secret_key",
    "backups.s3_config.access_key",
    "backups.s3_config.secret_key",
    "backups.previous.s3_config.access_key",
    "backups.previous.s3_config.secret_key",
    "cluster.enabled",
    "cluster.p2p.port",
    "cluster.p2p.enable_tls",
    "cluster.p2p.allow_plain",
    "cluster.uri",
    "cluster.bootstrap",
    "cluster.zone",
    "tls.cert",
    "tls.key",
    "tls.ca_cert",
}

INVALID = [
    # Unknown values at every level.
    ({"replicas": 3}, "replicas"),
    ({"image": {"name": "quiver"}}, "name"),
    ({"auth": {"key": "k"}}, "key"),
    ({"tls": {"enabled": True}}, "enabled"),
    ({"zone": {"label": "a"}}, "label"),
    ({"persistence": {"enabled": False}}, "enabled"),
    ({"snapshotPersistence": {"path": "/a"}}, "path"),
    ({"service": {"port": 6333}}, "port"),
    ({"podDisruptionBudget": {"minAvailable": 2}}, "minAvailable"),
    ({"networkPolicy": {"ingress": []}}, "ingress"),
    ({"networkPolicy": {"clients": [{"pods": {}}]}}, "pods"),
    ({"networkPolicy": {"clients": [{}]}}, "clients"),
    ({"serviceMonitor": {"port": 6333}}, "port"),
    ({"prometheusRule": {"rules": []}}, "rules"),
    ({"grafanaDashboard": {"folder": "Databases"}}, "folder"),
    ({"serviceAccount": {"enabled": True}}, "enabled"),
    ({"resources": {"request": {}}}, "request"),
    ({"probes": {"live": {}}}, "live"),
    ({"probes": {"liveness": {"period": 5}}}, "period"),
    ({"imagePullSecrets": ["pull"]}, "imagePullSecrets"),
    ({"config": {"servcie": {}}}, "servcie"),
    ({"config": {"service": {"drain_timeout": 5}}}, "drain_timeout"),
    # Wrong types, and values out of range.
    ({"replicaCount": 0}, "replicaCount"),
    ({"replicaCount": "3"}, "replicaCount"),
    ({"replicaCount": 1.5}, "replicaCount"),
    # A null counts as absent.
    ({"replicaCount": None}, "replicaCount"),
    ({"persistence": None}, "persistence"),
    ({"image": {"repository": None}}, "repository"),
    ({"probes": {"readiness": None}}, "readiness"),
    ({"image": {"repository": ""}}, "repository"),
    ({"image": {"pullPolicy": "Sometimes"}}, "pullPolicy"),
    ({"image": {"tag": "a:b"}}, "tag"),
    ({"nameOverride": "Has Spaces"}, "nameOverride"),
    ({"fullnameOverride": "b" * 53}, "fullnameOverride"),
    ({"fullnameOverride": "1st"}, "fullnameOverride"),
    ({"timeline": "a/b"}, "timeline"),
    ({"timeline": "a" * 41}, "timeline"),
    ({"config": {"storage": {"timeline": "a b"}}}, "timeline"),
    ({"auth": {"apiKey": 123}}, "apiKey"),
    ({"persistence": {"size": "20 GB"}}, "size"),
    ({"persistence": {"size": 0}}, "size"),
    ({"persistence": {"accessMode": "ReadOnlyMany"}}, "accessMode"),
    ({"persistence": {"whenScaled": "Recycle"}}, "whenScaled"),
    ({"service": {"httpPort": 0}}, "httpPort"),
    ({"service": {"type": "ExternalName"}}, "type"),
    ({"listenAddress": "localhost"}, "listenAddress"),
    ({"resources": {"limits": {"memory": "2 GiB"}}}, "memory"),
    ({"probes": {"readiness": {"periodSeconds": 0}}}, "periodSeconds"),
    ({"serviceMonitor": {"interval": "30"}}, "interval"),
    ({"serviceMonitor": {"labels": {"app.kubernetes.io/name": "other"}}}, "app.kubernetes.io/name"),
    ({"prometheusRule": {"docsUrl": "https://example.com/docs"}}, "docsUrl"),
    ({"terminationGracePeriodSeconds": 0}, "terminationGracePeriodSeconds"),
    ({"podLabels": {"app.kubernetes.io/name": "other"}}, "app.kubernetes.io/name"),
    ({"podLabels": {"replicas": 3}}, "podLabels"),
    ({"podAnnotations": {"checksum/config": "a"}}, "checksum/config"),
    ({"config": {"logger": {"format": "xml"}}}, "format"),
    ({"config": {"service": {"drain_timeout_s": 100000}}}, "drain_timeout_s"),
    ({"config": {"storage": {"offload_after_s": -1}, "backups": {"path": "/a"}}}, "offload_after_s"),
    # Settings that the chart sets, and secrets.
    ({"config": {"service": {"host": "127.0.0.1"}}}, "host"),
    ({"config": {"service": {"http_port": 80}}}, "http_port"),
    ({"config": {"service": {"api_key": "k"}}}, "api_key"),
    ({"config": {"service": {"enable_tls": True}}}, "enable_tls"),
    ({"config": {"storage": {"storage_path": "/data"}}}, "storage_path"),
    ({"config": {"storage": {"snapshots_config": {"s3_config": {"secret_key": "k"}}}}}, "secret_key"),
    ({"config": {"backups": {"previous": {"s3_config": {"secret_key": "k"}}}}}, "secret_key"),
    ({"config": {"cluster": {"enabled": False}}}, "cluster"),
    ({"extraEnv": [{"name": "QUIVER__SERVICE__API_KEY", "value": "k"}]}, "extraEnv"),
    ({"extraEnv": [{"name": "QUIVER__CLUSTER__URI", "value": "http://a:1"}]}, "extraEnv"),
    ({"extraEnv": [{"name": "QUIVER__SERVICE__HOST", "value": "::1"}]}, "extraEnv"),
    ({"extraEnv": [{"name": "QUIVER__TLS__CERT", "value": "/a"}]}, "extraEnv"),
    ({"extraEnv": [{"value": "k"}]}, "extraEnv"),
    ({"extraVolumes": [{"name": "shared", "emptyDir": {}}]}, "extraVolumes"),
    # Invalid combinations.
    ({"auth": {"apiKey": ""}}, "set auth.apiKey or auth.existingSecret; or auth.enabled=false"),
    ({"auth": {"apiKey": "", "readOnlyApiKey": "k"}}, "set auth.apiKey or auth.existingSecret"),
    ({"auth": {"existingSecret": "s"}}, "auth.existingSecret holds all keys"),
    ({"auth": {"enabled": False}}, "auth.enabled is false"),
    ({"auth": {"enabled": False, "apiKey": "", "jwks": "{}"}}, "auth.enabled is false"),
    ({"config": {"storage": {"offload_after_s": 60}}}, "offload_after_s needs an archive"),
    ({"config": {"storage": {"offload_after_s": 60}, "backups": {"keep": 3}}}, "offload_after_s needs an archive"),
    ({"zone": {"value": "a", "fromPodLabel": "b"}}, "one of them"),
    ({"terminationGracePeriodSeconds": 94}, "must be 95 or more with a drain of 30 seconds"),
    ({"prometheusRule": {"enabled": True, "omit": ["QuiverSlow"]}}, "no alert is called QuiverSlow"),
    (
        {"terminationGracePeriodSeconds": 95, "config": {"service": {"drain_timeout_s": 31}}},
        "must be 96 or more with a drain of 31 seconds",
    ),
]


@pytest.mark.parametrize("values, word", INVALID, ids=[str(values)[:70] for values, _ in INVALID])
def test_invalid_values_are_refused(values, word):
    with pytest.raises(HelmError, match=re.escape(word)):
        chart.render(merged(chart.KEY, values))


@pytest.mark.parametrize(
    "seconds, archive",
    [
        (0, {}),
        (2_592_000, {"config": {"backups": {"path": "/mnt/backups"}}}),
        (60, {"config": {"backups": {"s3_config": {"bucket": "backups"}}}}),
        (60, {"extraEnv": [{"name": "QUIVER__BACKUPS__S3_CONFIG__BUCKET", "value": "backups"}]}),
    ],
)
def test_an_idle_time_is_accepted_with_any_kind_of_archive(seconds, archive):
    objects = chart.render(merged(chart.KEY, archive, {"config": {"storage": {"offload_after_s": seconds}}}))
    assert chart.settings(objects)["storage"]["offload_after_s"] == seconds


@pytest.mark.parametrize("previous", [{"path": "/mnt/backups"}, {"s3_config": {"bucket": "old"}, "prefix": "a"}])
def test_the_archive_can_move(previous):
    backups = {"s3_config": {"bucket": "new"}, "prefix": "b", "previous": previous}
    assert chart.settings(chart.render(merged(chart.KEY, {"config": {"backups": backups}})))["backups"] == backups


def test_a_release_whose_name_begins_with_a_digit_is_refused():
    with pytest.raises(HelmError, match="set fullnameOverride"):
        chart.render(chart.KEY, release="1st")


def test_the_schema_is_valid():
    jsonschema.Draft7Validator.check_schema(SCHEMA)


def objects_of(schema, name="values"):
    """All parts of the schema that describe an object with properties."""
    if "properties" in schema:
        yield name, schema
    for key, inner in (schema.get("properties") or {}).items():
        yield from objects_of(inner, f"{name}.{key}")
    if "items" in schema:
        yield from objects_of(schema["items"], f"{name}[]")


def test_unknown_values_are_refused_at_every_level():
    open_ones = [name for name, schema in objects_of(SCHEMA) if schema.get("additionalProperties") is not False]
    assert not open_ones


def settings_of(schema, prefix=""):
    for key, inner in schema["properties"].items():
        if "properties" in inner:
            yield from settings_of(inner, f"{prefix}{key}.")
        else:
            yield prefix + key, inner


def sample_settings():
    """Every setting of packaging/config.yaml with its default, including those in comments."""
    lines = (chart.REPOSITORY / "packaging" / "config.yaml").read_text().splitlines()
    text = "\n".join(line.replace("#", "", 1) for line in lines if not line.lstrip().startswith("# "))

    def walk(values, prefix=""):
        for key, value in values.items():
            if isinstance(value, dict):
                yield from walk(value, f"{prefix}{key}.")
            else:
                yield prefix + key, value

    return dict(walk(yaml.load(text, Loader=chart.UniqueKeys)))


def test_the_schema_has_every_setting():
    known, sample = dict(settings_of(SCHEMA["properties"]["config"])), sample_settings()
    assert SET_BY_THE_CHART <= set(sample)
    # A new setting of packaging/config.yaml must be added to values.schema.json, or above.
    assert set(known) == set(sample) - SET_BY_THE_CHART
    for name, schema in known.items():
        jsonschema.validate(sample[name], schema)


def test_defaults_of_the_chart_agree_with_the_settings():
    # The chart uses the default drain timeout for the grace period.
    helpers = (chart.CHART / "templates" / "_helpers.tpl").read_text()
    assert f'"drain_timeout_s" {sample_settings()["service.drain_timeout_s"]} ' in helpers
    assert sample_settings()["cluster.p2p.port"] == 6335
