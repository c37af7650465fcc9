"""Tests of the rendered objects: they are valid, and have the expected content."""

import base64
import copy
import itertools
import json
import re

import pytest
import yaml

import chart
import kubernetes
from chart import container, one, settings

EXISTING = {"auth": {"existingSecret": "keys-of-search", "apiKey": ""}}
NO_KEY = {"auth": {"enabled": False, "apiKey": ""}}
KEYS = {"created": {}, "existing": EXISTING, "none": NO_KEY}

#: Each value of values.yaml with an alternative that must change the rendered objects, and other values that it needs.
ALTERNATIVES = {
    "replicaCount": (5, {}),
    "timeline": ("restore-1", {}),
    "image.repository": ("images.example.com/quiver", {}),
    "image.tag": ("0.2.0@sha256:" + "0" * 64, {}),
    "image.pullPolicy": ("Always", {}),
    "imagePullSecrets": ([{"name": "pull"}], {}),
    "nameOverride": ("vectors", {}),
    "fullnameOverride": ("other", {}),
    "auth.enabled": (False, {"auth": {"apiKey": ""}}),
    "auth.existingSecret": ("keys-of-search", {"auth": {"apiKey": ""}}),
    "auth.apiKey": ("another key", {}),
    "auth.altApiKey": ("second", {}),
    "auth.readOnlyApiKey": ("look only", {}),
    "auth.jwks": ('{"keys": []}', {}),
    "tls.secretName": ("certificates", {}),
    "tls.clients": (False, {"tls": {"secretName": "certificates"}}),
    "tls.allowPlainNodes": (True, {"tls": {"secretName": "certificates"}}),
    "config.logger.format": ("text", {}),
    "listenAddress": ("::", {}),
    "zone.value": ("1", {}),
    "zone.fromPodLabel": ("topology.kubernetes.io/zone", {}),
    "persistence.size": ("1Ti", {}),
    "persistence.storageClass": ("", {}),
    "persistence.accessMode": ("ReadWriteOncePod", {}),
    "persistence.annotations": ({"example.com/backup": "daily"}, {}),
    "persistence.whenDeleted": ("Delete", {}),
    "persistence.whenScaled": ("Delete", {}),
    "snapshotPersistence.enabled": (True, {}),
    "snapshotPersistence.size": ("500G", {"snapshotPersistence": {"enabled": True}}),
    "snapshotPersistence.storageClass": ("slow", {"snapshotPersistence": {"enabled": True}}),
    "snapshotPersistence.accessMode": ("ReadWriteMany", {"snapshotPersistence": {"enabled": True}}),
    "snapshotPersistence.annotations": ({"example.com/a": "b"}, {"snapshotPersistence": {"enabled": True}}),
    "service.type": ("LoadBalancer", {}),
    "service.httpPort": (80, {}),
    "service.grpcPort": (81, {}),
    "service.annotations": ({"example.com/internal": "true"}, {}),
    "podDisruptionBudget.enabled": (False, {}),
    "networkPolicy.enabled": (True, {}),
    "networkPolicy.clients": ([{"namespaceSelector": {}}], {"networkPolicy": {"enabled": True}}),
    "networkPolicy.egress": ([], {"networkPolicy": {"enabled": True}}),
    "serviceMonitor.enabled": (True, {}),
    "serviceMonitor.labels": ({"release": "prometheus"}, {"serviceMonitor": {"enabled": True}}),
    "serviceMonitor.interval": ("15s", {"serviceMonitor": {"enabled": True}}),
    "serviceMonitor.scheme": ("https", {"serviceMonitor": {"enabled": True}}),
    "serviceMonitor.tlsConfig": ({"insecureSkipVerify": True}, {"serviceMonitor": {"enabled": True}}),
    "serviceMonitor.secretKey": ("api-key", {"serviceMonitor": {"enabled": True}, "auth": {"readOnlyApiKey": "look only"}}),
    "prometheusRule.enabled": (True, {}),
    "prometheusRule.labels": ({"release": "prometheus"}, {"prometheusRule": {"enabled": True}}),
    "prometheusRule.omit": (["QuiverRestarts"], {"prometheusRule": {"enabled": True}}),
    "prometheusRule.docsUrl": ("https://example.com/docs/", {"prometheusRule": {"enabled": True}}),
    "grafanaDashboard.enabled": (True, {}),
    "grafanaDashboard.labels.grafana_dashboard": ("yes", {"grafanaDashboard": {"enabled": True}}),
    "grafanaDashboard.annotations": ({"grafana_folder": "Databases"}, {"grafanaDashboard": {"enabled": True}}),
    "serviceAccount.create": (False, {}),
    "serviceAccount.name": ("account", {}),
    "serviceAccount.annotations": ({"example.com/role": "snapshots"}, {}),
    "resources.requests.cpu": (0.5, {}),
    "resources.requests.memory": ("1Gi", {}),
    "resources.limits.memory": ("64Gi", {}),
    "gpu.enabled": (True, {}),
    "gpu.resource": ("amd.com/gpu", {"gpu": {"enabled": True}}),
    "gpu.runtimeClassName": ("nvidia", {"gpu": {"enabled": True}}),
    "podSecurityContext.runAsNonRoot": (None, {}),
    "podSecurityContext.runAsUser": (1000, {}),
    "podSecurityContext.runAsGroup": (1000, {}),
    "podSecurityContext.fsGroup": (None, {}),
    "podSecurityContext.fsGroupChangePolicy": ("Always", {}),
    "podSecurityContext.seccompProfile.type": ("Unconfined", {}),
    "securityContext.allowPrivilegeEscalation": (None, {}),
    "securityContext.readOnlyRootFilesystem": (False, {}),
    "securityContext.capabilities.drop": (["NET_RAW"], {}),
    **{
        f"probes.{probe}.{field}": (17, {})
        for probe in ("startup", "liveness", "readiness")
        for field in ("periodSeconds", "timeoutSeconds", "failureThreshold")
    },
    "terminationGracePeriodSeconds": (600, {}),
    "extraEnv": ([{"name": "RUST_BACKTRACE", "value": "1"}], {}),
    "extraVolumes": ([{"name": "shared", "mountPath": "/mnt/backups", "emptyDir": {}}], {}),
    "podAnnotations": ({"example.com/scrape": "true"}, {}),
    "podLabels": ({"example.com/team": "search"}, {}),
    "priorityClassName": ("high", {}),
    "nodeSelector": ({"example.com/disk": "nvme"}, {}),
    "tolerations": ([{"key": "vectors", "operator": "Exists", "effect": "NoSchedule"}], {}),
    "affinity": ({}, {}),
    "topologySpreadConstraints": ([], {}),
    "requireSeparateMachines": (True, {}),
}
#: This has an effect only on an installed release, so tests/kubernetes covers it.
OF_UPGRADES = ["scaleDown.allowFewerReplicas"]


def leaves(values, prefix=""):
    """Dotted names of all values that are not maps, and of empty maps."""
    for key, value in values.items():
        if isinstance(value, dict) and value:
            yield from leaves(value, f"{prefix}{key}.")
        else:
            yield prefix + key


def nested(name, value):
    """`nested("a.b", 1)` is {"a": {"b": 1}}."""
    for key in reversed(name.split(".")):
        value = {key: value}
    return value


def pod(objects):
    return one(objects, "StatefulSet")["spec"]["template"]


def text(objects):
    return json.dumps(list(objects.values()), ensure_ascii=False)


def test_helm_lint_passes():
    output = chart.helm("lint", "--strict", chart.CHART, values=chart.KEY)
    assert "1 chart(s) linted, 0 chart(s) failed" in output


@pytest.mark.parametrize("replicas", [1, 3, 5])
@pytest.mark.parametrize("key", KEYS)
def test_combinations_of_switches(checked, replicas, key):
    switches = ["networkPolicy", "snapshotPersistence", "serviceAccount"]
    for states in itertools.product([True, False], repeat=len(switches)):
        values = {name: {"create" if name == "serviceAccount" else "enabled": state}
                  for name, state in zip(switches, states, strict=True)}
        objects = checked(KEYS[key], values, {"replicaCount": replicas})
        kinds = [kind for kind, _ in objects]
        assert kinds.count("StatefulSet") == 1 and kinds.count("Service") == (3 if replicas > 1 else 2)
        assert kinds.count("Secret") == (key == "created")
        for name, state in zip(switches, states, strict=True):
            kind = name[0].upper() + name[1:]
            if name == "snapshotPersistence":
                assert len(one(objects, "StatefulSet")["spec"]["volumeClaimTemplates"]) == 1 + state
            else:
                assert kinds.count(kind) == state


def test_alternatives_cover_every_value():
    values = yaml.load((chart.CHART / "values.yaml").read_text(), Loader=chart.UniqueKeys)
    assert sorted(leaves(values)) == sorted([*ALTERNATIVES, *OF_UPGRADES])


@pytest.mark.parametrize("name", ALTERNATIVES)
def test_every_value_has_an_effect(checked, name):
    value, beside = ALTERNATIVES[name]
    objects = checked(beside, nested(name, value))
    without = {"auth": {"enabled": True, "apiKey": "kept"}} if beside.get("auth") == {"apiKey": ""} else {}
    assert objects != checked(beside, without)


def test_an_azure_identity_gives_the_pods_the_label_that_aks_needs(checked):
    identity, label = {"serviceAccount": {"annotations": {"azure.workload.identity/client-id": "id"}}}, "azure.workload.identity/use"
    assert label not in pod(checked({}))["metadata"]["labels"]
    assert pod(checked(identity))["metadata"]["labels"][label] == "true"
    assert pod(checked(identity, {"podLabels": {label: "false"}}))["metadata"]["labels"][label] == "false"


def test_pods_do_not_depend_on_the_number_of_replicas(checked):
    three, five, seven = (checked({"replicaCount": count}) for count in (3, 5, 7))
    assert pod(three) == pod(five) == pod(seven)
    # Only the number of replicas differs.
    for objects in (three, five, seven):
        del one(objects, "StatefulSet")["spec"]["replicas"]
    assert three == five == seven


def test_only_bootstrap_differs_with_one_node(checked):
    factor = nested("config.storage.collection.replication_factor", 1)
    one_pod, three = checked({"replicaCount": 1}, factor), checked({"replicaCount": 3}, factor)
    differing = [(a, b) for a, b in zip(container(one_pod)["args"], container(three)["args"], strict=True) if a != b]
    assert [a.split("=")[0] for a, _ in differing] == ["--bootstrap"]
    for objects in (one_pod, three):
        del container(objects)["args"]
    assert pod(one_pod) == pod(three)


@pytest.mark.parametrize("replicas, founders", [(1, 1), (2, 2), (3, 3), (4, 3), (9, 3)])
def test_the_first_pods_are_the_bootstrap_nodes(checked, replicas, founders):
    objects = checked({"replicaCount": replicas})
    arguments = container(objects)["args"]
    uris = [f"http://vectors-quiver-{n}.vectors-quiver-headless.$(QUIVER_POD_NAMESPACE).svc:6335" for n in range(founders)]
    uris += ["http://vectors-quiver-peers:6335"] * (replicas > 1)
    assert f"--bootstrap={','.join(uris)}" in arguments
    # The address of the first node is in the list.
    own = "--uri=http://$(POD_NAME).vectors-quiver-headless.$(QUIVER_POD_NAMESPACE).svc:6335"
    assert own in arguments and own.replace("--uri=", "").replace("$(POD_NAME)", "vectors-quiver-0") == uris[0]
    assert "--cluster" in arguments and "--peer-port=6335" in arguments


@pytest.mark.parametrize("value, replicas", [("timeline", 1), ("timeline", 3), ("timeline", 5), ("config.storage.timeline", 5)])
def test_a_timeline_starts_all_pods_together_and_lists_each_of_them(checked, value, replicas):
    objects = checked({"replicaCount": replicas}, nested(value, "restore-1"))
    uris = [f"http://vectors-quiver-{n}.vectors-quiver-headless.$(QUIVER_POD_NAMESPACE).svc:6335" for n in range(replicas)]
    assert {"--timeline=restore-1", f"--bootstrap={','.join(uris)}"} <= set(container(objects)["args"])
    assert one(objects, "StatefulSet")["spec"]["podManagementPolicy"] == "Parallel"


@pytest.mark.parametrize("timeline", ["", None])
def test_without_a_timeline_older_images_get_no_unknown_flag(checked, timeline):
    assert "timeline" not in text(checked({"timeline": timeline}))


def test_pods_with_tls_connect_only_to_names_that_their_certificate_has(checked):
    assert "-peers" not in text(checked({"tls": {"secretName": "certificates"}}))


@pytest.mark.parametrize("replicas, given, factor", [(1, None, 1), (2, None, 2), (3, None, 3), (5, None, 3), (3, 1, 1)])
def test_a_new_installation_replicates_collections(checked, replicas, given, factor):
    config = nested("config.storage.collection.replication_factor", given) if given else {}
    assert settings(checked({"replicaCount": replicas}, config))["storage"]["collection"] == {"replication_factor": factor}


def test_an_earlier_installation_keeps_its_default_replication_factor():
    assert "replication_factor:" not in chart.helm("template", chart.CHART, "--is-upgrade", "-s", "templates/configmap.yaml", values=chart.KEY)


def test_separate_machines_are_required_in_addition_to_the_given_affinity(checked):
    rule = "requiredDuringSchedulingIgnoredDuringExecution"
    given = {"topologyKey": "rack", "labelSelector": {"matchLabels": {"app": "other"}}}
    objects = checked({"requireSeparateMachines": True, "affinity": {"podAntiAffinity": {rule: [given]}}})
    own = {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": pod(objects)["metadata"]["labels"]}}
    assert pod(objects)["spec"]["affinity"] == {"podAntiAffinity": {rule: [given, own]}}


def test_names_resolve_before_pods_are_ready(checked):
    spec = one(checked(), "Service", "-headless")["spec"]
    assert spec["publishNotReadyAddresses"] is True and spec["clusterIP"] == "None"
    assert one(checked(), "StatefulSet")["spec"]["podManagementPolicy"] == "Parallel"


@pytest.mark.parametrize("key", ["pa55-\"'$`{{ word }}: # ü", "trailing newline\n", "0123", "y"])
def test_keys_are_in_the_secret_only(checked, key):
    values = {"auth": {"apiKey": key, "altApiKey": f"{key}-alt", "readOnlyApiKey": f"{key}-ro"}}
    objects = checked(values)
    secret = one(objects, "Secret")
    kept = {name: base64.b64decode(value).decode() for name, value in secret["data"].items()}
    assert kept == {"api-key": key, "alt-api-key": f"{key}-alt", "read-only-api-key": f"{key}-ro"}
    del objects["Secret", secret["metadata"]["name"]]
    if len(key) > 4:
        encoded = base64.b64encode(key.encode()).decode().rstrip("=")[:-2]
        rest = text(objects)
        assert json.dumps(key, ensure_ascii=False)[1:-1] not in rest and encoded not in rest
    assert secret["metadata"]["name"] == "vectors-quiver"
    check_variables(objects, "vectors-quiver")


def check_variables(objects, secret):
    wanted = {"API_KEY": ("api-key", False), "ALT_API_KEY": ("alt-api-key", True),
              "READ_ONLY_API_KEY": ("read-only-api-key", True)}
    found = {}
    for variable in container(objects)["env"]:
        if variable["name"].endswith("API_KEY"):
            assert "value" not in variable
            reference = variable["valueFrom"]["secretKeyRef"]
            assert reference["name"] == secret
            name = variable["name"].removeprefix("QUIVER__SERVICE__")
            found[name] = (reference["key"], reference.get("optional", False))
    assert found == wanted


def test_an_existing_secret_is_referenced(checked):
    objects = checked(EXISTING)
    assert not [name for kind, name in objects if kind == "Secret"]
    check_variables(objects, "keys-of-search")


def test_no_variable_names_a_key_without_keys(checked):
    assert "API_KEY" not in text(checked(NO_KEY))


def test_a_new_key_restarts_the_pods(checked):
    def annotation(key):
        return pod(checked({"auth": {"apiKey": key}}))["metadata"]["annotations"]["checksum/keys"]

    assert annotation("first") != annotation("second")
    # Too short for a dictionary attack on the key.
    assert len(annotation("first")) == 8


def test_new_keys_of_an_issuer_restart_no_pod(checked):
    sets = ['{"keys": [{"kid": "a <b>: #\\n"}]}', '{"keys": []}\n']
    before, after = (checked(EXISTING, {"auth": {"jwks": keys}}) for keys in sets)
    assert [one(objects, "ConfigMap")["data"]["jwks.json"] for objects in (before, after)] == sets
    assert pod(before) == pod(after) != pod(checked(EXISTING))
    service = settings(after)["service"]
    assert service["jwt_rbac"] is True and service["jwt_jwks_file"] == "/etc/quiver/jwks.json"


def test_new_settings_restart_the_pods(checked):
    before, after = checked(), checked({"config": {"log_level": "debug"}})
    assert pod(before) != pod(after)
    assert settings(after)["log_level"] == "debug"


def test_settings_are_rendered_unchanged(checked):
    config = {
        "log_level": "info,quiver::raft=debug",
        "logger": {"format": "text"},
        "service": {"max_request_size_mb": 4096, "drain_timeout_s": 0, "enable_cors": True},
        "storage": {
            "snapshots_config": {
                "snapshots_storage": "s3",
                "s3_config": {"bucket": "b", "region": "eu-central-1"},
                "url_recovery": {"allowed_hosts": ["*.example.com", "10.1.0.0/16"], "max_size_mb": 1 << 30},
            },
            "performance": {"max_unindexed_vectors": 4294967295, "max_search_queue": 1000000},
        },
    }
    found = settings(checked({"config": config}))
    assert found["service"].pop("host") == "0.0.0.0"
    assert (found["service"].pop("http_port"), found["service"].pop("grpc_port")) == (6333, 6334)
    assert found["storage"].pop("storage_path") == "/var/lib/quiver/storage"
    assert found["storage"].pop("snapshots_path") == "/var/lib/quiver/snapshots"
    assert found["storage"].pop("collection") == {"replication_factor": 3}
    assert found == config


def test_the_settings_file_is_mounted(checked):
    objects = checked()
    assert "--config=/etc/quiver/config.yaml" in container(objects)["args"]
    (mount,) = [mount for mount in container(objects)["volumeMounts"] if mount["name"] == "config"]
    assert mount == {"name": "config", "mountPath": "/etc/quiver", "readOnly": True}
    assert list(one(objects, "ConfigMap")["data"]) == ["config.yaml"]


def test_certificates_are_mounted_and_used(checked):
    tls = {"secretName": "certificates", "allowPlainNodes": True}
    objects = checked({"tls": tls, "config": {"cluster": {"replace_after_s": 60}}})
    found, spec = settings(objects), container(objects)
    assert found["service"]["enable_tls"] is True
    assert found["cluster"] == {"replace_after_s": 60, "p2p": {"enable_tls": True, "allow_plain": True}}
    (mount,) = [mount for mount in spec["volumeMounts"] if mount["name"] == "certificates"]
    files = {"cert": "tls.crt", "key": "tls.key", "ca_cert": "ca.crt"}
    assert found["tls"] == {name: f"{mount['mountPath']}/{file}" for name, file in files.items()}
    (volume,) = [volume for volume in pod(objects)["spec"]["volumes"] if volume["name"] == "certificates"]
    assert volume["secret"] == {"secretName": "certificates"}
    for probe in ("startupProbe", "readinessProbe"):
        assert spec[probe]["httpGet"]["scheme"] == "HTTPS"
    command = spec["lifecycle"]["preStop"]["exec"]["command"]
    assert "https://localhost:6333" in command and command[command.index("--ca-cert") + 1] == found["tls"]["ca_cert"]

    objects = checked({"tls": {**tls, "clients": False}})
    assert not settings(objects)["service"].get("enable_tls")
    assert "HTTPS" not in text(objects) and "https://" not in text(objects)


@pytest.mark.parametrize("own_volume", [True, False])
def test_data_folders_are_on_volumes(checked, own_volume):
    objects = checked({"snapshotPersistence": {"enabled": own_volume}})
    claims = {claim["metadata"]["name"] for claim in one(objects, "StatefulSet")["spec"]["volumeClaimTemplates"]}
    mounts = {mount["mountPath"]: mount["name"] for mount in container(objects)["volumeMounts"]}
    storage = settings(objects)["storage"]

    def volume(path):
        # In a subfolder, because the root of a new file system has lost+found.
        (found,) = [name for folder, name in mounts.items() if path.startswith(folder + "/")]
        return found

    assert volume(storage["storage_path"]) == "storage"
    assert volume(storage["snapshots_path"]) == ("snapshots" if own_volume else "storage")
    assert claims == {"storage", "snapshots"} if own_volume else {"storage"}


def test_further_volumes_are_mounted(checked):
    place, source = {"mountPath": "/mnt/backups", "readOnly": True, "subPath": "a"}, {"hostPath": {"path": "/mnt"}}
    objects = checked({"extraVolumes": [{"name": "shared", **place, **source}]})
    assert {"name": "shared", **place} in container(objects)["volumeMounts"]
    assert {"name": "shared", **source} in pod(objects)["spec"]["volumes"]


def test_ports_are_those_of_the_settings(checked):
    objects = checked({"service": {"httpPort": 80, "grpcPort": 443}})
    service = settings(objects)["service"]
    ports = {port["name"]: port["containerPort"] for port in container(objects)["ports"]}
    assert ports == {"http": service["http_port"], "grpc": service["grpc_port"], "peer": 6335}
    assert f"--peer-port={ports['peer']}" in container(objects)["args"]
    assert f":{ports['peer']}" in container(objects)["args"][4]
    for suffix, wanted in (("quiver", {"http": 80, "grpc": 443}), ("-headless", ports)):
        found = {port["name"]: port for port in one(objects, "Service", suffix)["spec"]["ports"]}
        assert {name: port["port"] for name, port in found.items()} == wanted
        assert all(port["targetPort"] == name for name, port in found.items())


def test_probes(checked):
    spec = container(checked())
    for probe, path in (("startup", "/livez"), ("readiness", "/readyz")):
        assert spec[f"{probe}Probe"]["httpGet"] == {"path": path, "port": "http"}
    assert spec["livenessProbe"]["tcpSocket"] == {"port": "peer"}
    startup = spec["startupProbe"]
    assert startup["periodSeconds"] * startup["failureThreshold"] >= 120


@pytest.mark.parametrize(
    "drain, given, wanted", [(None, None, 95), (0, None, 65), (300, None, 365), (30, 95, 95), (30, 400, 400)]
)
def test_the_grace_period_covers_a_clean_stop(checked, drain, given, wanted):
    values = {"terminationGracePeriodSeconds": given}
    if drain is not None:
        values["config"] = {"service": {"drain_timeout_s": drain}}
    objects = checked(values)
    assert pod(objects)["spec"]["terminationGracePeriodSeconds"] == wanted
    *command, seconds, linger_flag, linger = container(objects)["lifecycle"]["preStop"]["exec"]["command"]
    assert command == [
        "/usr/local/bin/quiver", "cluster", "handover", "--url", "http://127.0.0.1:6333", "--timeout"
    ]
    assert linger_flag == "--linger"
    # The grace period covers handover, linger and drain, with 30 seconds left.
    assert wanted >= int(seconds) + int(linger) + (30 if drain is None else drain) + 30


@pytest.mark.parametrize("replicas", [1, 3, 5])
def test_the_disruption_budget_allows_one_pod(checked, replicas):
    budget = one(checked({"replicaCount": replicas}), "PodDisruptionBudget")["spec"]
    assert budget["maxUnavailable"] == 1 and "minAvailable" not in budget


def test_the_peer_port_is_open_to_own_pods_only(checked):
    objects = checked({"networkPolicy": {"enabled": True}})
    peers, clients = one(objects, "NetworkPolicy")["spec"]["ingress"]
    labels = pod(objects)["metadata"]["labels"]
    assert peers["ports"] == [{"port": 6335}]
    assert [rule["podSelector"]["matchLabels"].items() <= labels.items() for rule in peers["from"]] == [True]
    assert [port["port"] for port in clients["ports"]] == [6333, 6334] and "from" not in clients
    some = [{"podSelector": {"matchLabels": {"app": "shop"}}}]
    objects = checked({"networkPolicy": {"enabled": True, "clients": some}})
    *given, test = one(objects, "NetworkPolicy")["spec"]["ingress"][1]["from"]
    assert given == some and test["podSelector"]["matchLabels"] == one(objects, "Pod")["metadata"]["labels"]


def test_pods_connect_to_each_other_and_dns_at_least(checked):
    assert one(checked({"networkPolicy": {"enabled": True}}), "NetworkPolicy")["spec"]["policyTypes"] == ["Ingress"]
    bucket = {"to": [{"ipBlock": {"cidr": "192.0.2.0/24"}}], "ports": [{"port": 443}]}
    objects = checked({"networkPolicy": {"enabled": True, "egress": [bucket]}})
    spec = one(objects, "NetworkPolicy")["spec"]
    peers, names, *others = spec["egress"]
    assert peers == {"to": spec["ingress"][0]["from"], "ports": [{"port": 6335}]}
    assert names == {"ports": [{"port": 53, "protocol": "UDP"}, {"port": 53, "protocol": "TCP"}]}
    assert others == [bucket] and spec["policyTypes"] == ["Ingress", "Egress"]


@pytest.mark.parametrize(
    "keys, credentials",
    [
        ({}, {"name": "vectors-quiver", "key": "api-key"}),
        ({"auth": {"readOnlyApiKey": "look only"}}, {"name": "vectors-quiver", "key": "read-only-api-key"}),
        (EXISTING, {"name": "keys-of-search", "key": "api-key"}),
        (NO_KEY, None),
    ],
)
def test_prometheus_shows_the_weakest_key(checked, keys, credentials):
    objects = checked(keys, {"serviceMonitor": {"enabled": True}})
    (endpoint,) = one(objects, "ServiceMonitor")["spec"]["endpoints"]
    assert endpoint.get("authorization") == (credentials and {"credentials": credentials})


def test_prometheus_encrypts_if_clients_have_to(checked):
    def asked(tls, **monitor):
        objects = checked({"tls": tls, "serviceMonitor": {"enabled": True, **monitor}})
        (endpoint,) = one(objects, "ServiceMonitor")["spec"]["endpoints"]
        return endpoint["scheme"], endpoint.get("tlsConfig")

    secret = {"secretName": "certificates"}
    authority = {"secret": {"name": "certificates", "key": "ca.crt"}}
    # The name of the first pod, which its certificate must have.
    own = {"ca": authority, "serverName": "vectors-quiver-0.vectors-quiver-headless.search.svc"}
    assert asked({}) == asked({**secret, "clients": False}) == ("http", None)
    assert asked(secret) == ("https", own)
    assert asked(secret, scheme="http") == ("http", None)
    assert asked(secret, tlsConfig={"serverName": "a"}) == ("https", {"serverName": "a"})


def test_the_test_sees_the_authority_and_no_key(checked):
    spec = one(checked({"tls": {"secretName": "certificates"}}), "Pod")["spec"]
    (volume,), (mount,) = spec["volumes"], spec["containers"][0]["volumeMounts"]
    assert volume["name"] == mount["name"] and volume["secret"]["secretName"] == "certificates"
    assert [item["key"] for item in volume["secret"]["items"]] == ["ca.crt"]
    assert {"name": "CA_CERT", "value": f"{mount['mountPath']}/ca.crt"} in spec["containers"][0]["env"]
    assert "volumes" not in one(checked(), "Pod")["spec"]


def test_prometheus_asks_each_pod_once_ready_or_not(checked):
    objects = checked({"serviceMonitor": {"enabled": True}})
    wanted = one(objects, "ServiceMonitor")["spec"]["selector"]["matchLabels"].items()
    services = [service for (kind, _), service in objects.items() if kind == "Service"]
    selected = [service["spec"] for service in services if wanted <= service["metadata"]["labels"].items()]
    assert [spec.get("publishNotReadyAddresses") for spec in selected] == [True]


def test_the_dashboard_is_for_the_sidecar(checked):
    objects = checked({"grafanaDashboard": {"enabled": True}})
    config = one(objects, "ConfigMap", "-dashboard")
    assert config["metadata"]["labels"]["grafana_dashboard"] == "1"
    assert json.loads(config["data"]["quiver.json"]) == json.loads((chart.CHART / "files" / "dashboard.json").read_text())


def test_pods_are_restricted(checked):
    spec = pod(checked())["spec"]
    context, own = spec["securityContext"], spec["containers"][0]["securityContext"]
    assert context["runAsNonRoot"] is True and context["runAsUser"] > 0 and context["fsGroup"] > 0
    assert context["seccompProfile"] == {"type": "RuntimeDefault"}
    assert own == {
        "allowPrivilegeEscalation": False, "readOnlyRootFilesystem": True, "capabilities": {"drop": ["ALL"]}
    }
    assert spec["automountServiceAccountToken"] is False and spec["enableServiceLinks"] is False
    assert "/tmp" in [mount["mountPath"] for mount in spec["containers"][0]["volumeMounts"]]


def test_a_gpu_is_requested_and_used(checked):
    assert "gpu" not in text(checked()).lower()
    objects = checked({"gpu": {"enabled": True}, "config": {"gpu": {"search": False, "memory_mb": 16384}}})
    assert container(objects)["resources"]["limits"] == {"memory": "2Gi", "nvidia.com/gpu": 1}
    assert {"name": "NVIDIA_DRIVER_CAPABILITIES", "value": "compute,utility,graphics"} in container(objects)["env"]
    assert settings(objects)["gpu"] == {"indexing": True, "search": False, "memory_mb": 16384}
    assert container(checked({"gpu": {"enabled": True}, "resources": None}))["resources"] == {
        "limits": {"nvidia.com/gpu": 1}
    }


def test_the_readme_builds_the_image_that_pods_run(checked):
    image = container(checked({"image": {"repository": "REGISTRY/quiver"}}))["image"]
    readme = (chart.CHART / "README.md").read_text()
    assert f"docker build --tag {image} ." in readme and f"docker push {image}\n" in readme


def test_values_of_the_first_version_suffice(checked):
    """`helm upgrade --reuse-values` brings the values of that version alone, without those that came later."""
    later = ("gpu", "tls", "serviceMonitor", "prometheusRule", "grafanaDashboard", "scaleDown", "requireSeparateMachines")
    assert checked(dict.fromkeys(later) | {"auth": {"jwks": None}}) == checked()


def test_pods_are_spread(checked):
    spec = pod(checked())["spec"]
    (term,) = spec["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"]
    (spread,) = spec["topologySpreadConstraints"]
    assert term["podAffinityTerm"]["topologyKey"] == "kubernetes.io/hostname"
    assert spread["topologyKey"] == "topology.kubernetes.io/zone" and spread["whenUnsatisfiable"] == "ScheduleAnyway"
    labels = pod(checked())["metadata"]["labels"]
    for selector in (term["podAffinityTerm"]["labelSelector"], spread["labelSelector"]):
        assert selector["matchLabels"] and selector["matchLabels"].items() <= labels.items()
    none = pod(checked({"affinity": {}, "topologySpreadConstraints": []}))["spec"]
    assert "affinity" not in none and "topologySpreadConstraints" not in none


def test_zones(checked):
    def zone(values):
        (found,) = [v for v in container(checked(values))["env"] if v["name"] == "QUIVER__CLUSTER__ZONE"]
        return found

    assert zone({"zone": {"value": "1"}})["value"] == "1"
    reference = zone({"zone": {"fromPodLabel": "topology.kubernetes.io/zone"}})["valueFrom"]["fieldRef"]
    assert reference == {"fieldPath": "metadata.labels['topology.kubernetes.io/zone']"}
    assert "ZONE" not in text(checked())


def test_an_upgrade_of_the_chart_keeps_immutable_fields(tmp_path):
    # Selectors and claims are immutable, and pods should not restart for a label.
    newer = tmp_path / "quiver"
    for path in chart.CHART.rglob("*"):
        target = newer / path.relative_to(chart.CHART)
        if path.is_file():
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(path.read_bytes())
    text = (newer / "Chart.yaml").read_text()
    (newer / "Chart.yaml").write_text(re.sub(r"(?m)^version: .*$", "version: 9.9.9+build.1", text))
    before, after = chart.render(chart.KEY), chart.render(chart.KEY, chart=newer)
    assert kubernetes.errors(after) == []
    assert one(before, "StatefulSet")["spec"] == one(after, "StatefulSet")["spec"]
    assert one(before, "StatefulSet")["metadata"] != one(after, "StatefulSet")["metadata"]
    labels = one(before, "StatefulSet")["spec"]["selector"]["matchLabels"]
    assert set(labels) == {"app.kubernetes.io/name", "app.kubernetes.io/instance"}


@pytest.mark.parametrize(
    "release, values, name",
    [
        ("vectors", {}, "vectors-quiver"),
        ("quiver", {}, "quiver"),
        ("my-quiver-2", {}, "my-quiver-2"),
        ("eu.central", {}, "eu-central-quiver"),
        ("a" * 53, {}, "a" * 52),
        ("a" * 51, {}, "a" * 51),
        ("x", {"fullnameOverride": "b" * 52}, "b" * 52),
        ("x", {"nameOverride": "vectors"}, "x-vectors"),
    ],
)
def test_names(checked, release, values, name):
    objects = checked(values, release=release)
    assert one(objects, "StatefulSet")["metadata"]["name"] == name
    assert ("Service", f"{name}-headless") in objects


def test_two_releases_in_one_namespace_do_not_collide(checked):
    first, second = checked(release="first"), checked(release="second")
    assert not set(first) & set(second)
    selector = one(first, "Service", "-headless")["spec"]["selector"]
    assert not selector.items() <= pod(second)["metadata"]["labels"].items()


@pytest.mark.parametrize("values", [{}, NO_KEY, EXISTING, {"replicaCount": 1}, {"tls": {"secretName": "certificates"}}])
def test_notes(values):
    output = chart.helm("install", "vectors", chart.CHART, "--namespace", "search", "--dry-run=client",
                      values=chart.merged(chart.KEY, values))
    notes = output[output.index("NOTES:"):]
    scheme = "https" if "tls" in values else "http"
    assert f" {scheme}://vectors-quiver.search.svc:6333" in notes and chart.KEY["auth"]["apiKey"] not in notes
    assert ("--cacert ca.crt" in notes) == ("get secret certificates" in notes) == ("tls" in values)
    assert ("There is no key" in notes) == (values is NO_KEY)
    assert ("One node has no one" in notes) == ("replicaCount" in values)
    assert ("get secret keys-of-search" in notes) == (values is EXISTING)


# Tests of the validation


REMOVED = object()
INVALID = [
    # Schemas of Kubernetes.
    ("StatefulSet", "spec.replicas", "three"),
    ("StatefulSet", "spec.replicaCount", 3),
    ("StatefulSet", "spec.selector", REMOVED),
    ("StatefulSet", "spec.template.spec.containers.0.name", REMOVED),
    ("StatefulSet", "spec.template.spec.containers.0.ports.0.containerPort", "http"),
    ("StatefulSet", "spec.template.spec.containers.0.readinessProbe.httpGet.url", "/readyz"),
    ("StatefulSet", "spec.template.spec.containers.0.env.0.value", 5),
    ("StatefulSet", "spec.template.spec.terminationGracePeriodSeconds", "90"),
    ("StatefulSet", "spec.template.spec.securityContext.runAsUser", "quiver"),
    ("StatefulSet", "spec.volumeClaimTemplates.0.spec.resources.requests", "20Gi"),
    ("StatefulSet", "apiVersion", "apps/v2"),
    ("Service", "spec.ports.0.port", REMOVED),
    ("Service", "spec.publishNotReady", True),
    ("ConfigMap", "data", {"config.yaml": {"service": {}}}),
    ("Secret", "data", ["api-key"]),
    ("PodDisruptionBudget", "spec.maxUnavailible", 1),
    ("NetworkPolicy", "spec.ingress.0.ports.0.portNumber", 6335),
    ("ServiceAccount", "automountServiceAccountToken", "no"),
    # Rules between objects.
    ("StatefulSet", "spec.serviceName", "vectors"),
    ("StatefulSet", "spec.template.metadata.labels", {"app": "quiver"}),
    ("StatefulSet", "spec.template.spec.serviceAccountName", "other"),
    ("StatefulSet", "spec.template.spec.volumes.0.configMap.name", "other"),
    ("StatefulSet", "spec.template.spec.containers.0.volumeMounts.1.name", "data"),
    ("StatefulSet", "spec.template.spec.containers.0.volumeMounts.1.mountPath", "/etc/quiver"),
    ("StatefulSet", "spec.template.spec.containers.0.env.0.name", "POD"),
    ("StatefulSet", "spec.template.spec.containers.0.env.1.name", "POD_NAME"),
    ("StatefulSet", "spec.template.spec.containers.0.livenessProbe.tcpSocket.port", "rest"),
    ("StatefulSet", "spec.template.spec.containers.0.ports.1.name", "http"),
    ("StatefulSet", "spec.template.spec.containers.0.resources.requests.memory", "3Gi"),
    ("StatefulSet", "metadata.name", "a" * 53),
    ("Service", "metadata.name", "1st"),
    ("Service", "spec.ports.1.port", 6333),
    ("Service", "spec.ports.1.targetPort", "rest"),
    ("Service", "spec.selector", {"app": "quiver"}),
    ("ConfigMap", "metadata.labels", {"a": "b c"}),
    ("ConfigMap", "metadata.annotations", {"a/b/c": "d"}),
    ("PodDisruptionBudget", "spec.selector.matchLabels", {"app": "quiver"}),
    ("NetworkPolicy", "spec.podSelector.matchLabels", {"app": "quiver"}),
    ("ServiceMonitor", "spec.selector.matchLabels", {"app.kubernetes.io/name": "quiver"}),
    ("ServiceMonitor", "spec.endpoints.0.port", "metrics"),
    ("ServiceMonitor", "spec.endpoints.0.bearerToken", "key"),
    ("ServiceMonitor", "spec.endpoints.0.authorization.credentials.key", "read-only-api-key"),
    ("PrometheusRule", "spec.groups.0.rules.0.expression", "up == 0"),
    ("Pod", "metadata.labels", {"app.kubernetes.io/name": "quiver", "app.kubernetes.io/instance": "vectors"}),
]


@pytest.fixture(scope="module")
def valid_objects():
    switches = ("networkPolicy", "serviceMonitor", "prometheusRule")
    return chart.render(chart.merged(chart.KEY, {name: {"enabled": True} for name in switches}))


@pytest.mark.parametrize("kind, path, value", INVALID, ids=[f"{kind}.{path}" for kind, path, _ in INVALID])
def test_invalid_objects_are_detected(valid_objects, kind, path, value):
    objects = copy.deepcopy(valid_objects)
    place = next(one for (k, _), one in objects.items() if k == kind)
    *way, last = path.split(".")
    for step in way:
        place = place[int(step) if isinstance(place, list) else step]
    if value is REMOVED:
        del place[last]
    else:
        place[last] = value
    assert kubernetes.errors(objects)
    assert kubernetes.errors(valid_objects) == []
