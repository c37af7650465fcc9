"""docs/snapshots.md: snapshots, cold shards and workload identity on Azure and Google Cloud."""

import json

import clouds
import pytest
from quiver_server import Server
from rest_calls import Refused, call, wait_until
from test_bucket_access import tls_context
from werkzeug import Request, Response


@pytest.fixture(scope="module", params=["azure", "google"])
def directory(request, tmp_path_factory):
    return request.param, tmp_path_factory.mktemp(request.param)


@pytest.fixture(scope="module")
def bucket(directory):
    cloud, path = directory
    with getattr(clouds, cloud)(path) as running:
        yield running


def fill(server, name, count, text="text"):
    call(server, "PUT", f"/collections/{name}", {"vectors": {"size": 2, "distance": "Dot"}})
    for first in range(0, count, 100):
        points = [{"id": at, "vector": [at, 1], "payload": {"text": text}} for at in range(first, first + 100)]
        call(server, "PUT", f"/collections/{name}/points?wait=true", {"points": points})


def best(server, name):
    """Returns the ID of the last point, and the number of points."""
    hits = call(server, "POST", f"/collections/{name}/points/query", {"query": [1, 0], "limit": 1})["points"]
    return hits[0]["id"], call(server, "POST", f"/collections/{name}/points/count", {})["count"]


def test_a_snapshot_of_several_parts_is_recovered_by_another_node_and_deleted(bucket):
    with Server(**bucket.for_snapshots()) as first, Server(**bucket.for_snapshots()) as second:
        fill(first, "large", 400, "y" * 100_000)
        made = call(first, "POST", "/collections/large/snapshots")
        key = f"large/{made['name']}"
        assert bucket.sizes()[key] == made["size"] > 36_000_000
        assert [one["checksum"] for one in call(first, "GET", "/collections/large/snapshots")] == [made["checksum"]]

        location = f"{bucket.config['BUCKET']}/{key}"
        call(second, "PUT", "/collections/copy/snapshots/recover", {"location": location, "checksum": made["checksum"]})
        assert best(second, "copy") == (399, 400)

        call(first, "DELETE", f"/collections/large/snapshots/{made['name']}")
        assert [name for name in bucket.sizes() if name.startswith("large/")] == []
        with pytest.raises(Refused, match="404"):
            call(first, "DELETE", f"/collections/large/snapshots/{made['name']}")


def test_a_missing_bucket_is_not_taken_for_a_deleted_snapshot(bucket):
    name = bucket.config["BUCKET"].replace("://", "://no")
    with Server(**bucket.for_snapshots(BUCKET=name)) as server:
        fill(server, "c", 100)
        for request in [("GET", "a.snapshot"), ("PUT", "recover", {"location": f"{name}/c/a.snapshot"})]:
            with pytest.raises(Refused, match="`s3_config.bucket` does not exist"):
                call(server, request[0], f"/collections/c/snapshots/{request[1]}", *request[2:])


def test_a_cold_collection_wakes_after_a_crash(bucket):
    with Server(**bucket.for_backups()) as server:
        fill(server, "cold", 200)
        call(server, "POST", "/collections/cold/offload", {})
        wait_until(lambda: "cold" in call(server, "GET", "/collections/cold"))
        assert any("/images/" in name for name in bucket.sizes())
        server.kill()
        server.start()
        assert best(server, "cold") == (199, 200)


@pytest.mark.parametrize("directory", ["azure"], indirect=True)
@pytest.mark.parametrize("proof", ["token-of-the-pod", "expired"])
def test_workload_identity_on_azure(bucket, tmp_path, proof):
    @Request.application
    def entra(request):
        asked = (request.path, request.form["client_id"], request.form["client_assertion"], request.form["scope"])
        if asked != ("/tenant/oauth2/v2.0/token", "client", "token-of-the-pod", "https://storage.azure.com/.default"):
            return Response(json.dumps({"error": "invalid_client"}), status=401)
        return Response(json.dumps({"access_token": clouds.azure_token(), "expires_in": 3600}))

    arguments = bucket.for_snapshots(SECRET_KEY=None)
    (tmp_path / "proof").write_text(proof)
    with clouds.serving(entra, tls_context(tmp_path)) as host:
        # These are the variables that the webhook of AKS sets.
        identity = {"CLIENT_ID": "client", "TENANT_ID": "tenant", "FEDERATED_TOKEN_FILE": f"{tmp_path}/proof"}
        identity["AUTHORITY_HOST"] = f"https://{host}"
        arguments["environment"] |= {f"AZURE_{name}": value for name, value in identity.items()}
        arguments["environment"]["SSL_CERT_FILE"] = f"{tmp_path}/certificate.pem"
        with Server(**arguments) as server:
            if proof == "expired":
                with pytest.raises(Refused, match="invalid_client"):
                    call(server, "POST", "/snapshots")
            else:
                assert call(server, "POST", "/snapshots")["name"] in bucket.sizes()
