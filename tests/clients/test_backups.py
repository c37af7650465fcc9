"""docs/backups.md: `quiver backup` with a bucket on moto and on Azurite."""

import datetime
import re
import subprocess
import time

import pytest
from qdrant_client import models

import clouds
from conftest import connect
from quiver_server import Server
from rest_calls import Refused, call

POINTS = 2000


@pytest.fixture(scope="module", params=[clouds.aws, clouds.azure])
def bucket(request, tmp_path_factory):
    with request.param(tmp_path_factory.mktemp("bucket")) as running:
        yield running


@pytest.fixture(scope="module")
def server(bucket):
    with Server(**bucket.for_backups()) as running:
        yield running


@pytest.fixture(scope="module")
def client(server):
    connected = connect(server, "grpc")
    yield connected
    connected.close()


@pytest.fixture
def filled(client, name):
    client.create_collection(name, models.VectorParams(size=4, distance=models.Distance.DOT), shard_number=2)
    for start in range(0, POINTS, 500):
        upsert(client, name, range(start, start + 500), "first")
    yield name
    client.delete_collection(name)


def upsert(client, name, ids, text):
    payload = {"text": text, "filler": "x" * 500}
    client.upsert(name, [models.PointStruct(id=at, vector=[at, 1, 2, 3], payload=payload) for at in ids])


def contents(client, name):
    return client.scroll(name, limit=2 * POINTS, with_vectors=True)[0]


def now():
    return datetime.datetime.now(datetime.timezone.utc).isoformat()


def backup(server, *arguments, code=0):
    """What `quiver backup` prints."""
    command = [server.binary, "backup", "--url", server.url, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == code, (done.stdout, done.stderr)
    return done.stdout + done.stderr


def size(bucket):
    """Bytes in the bucket."""
    return sum(bucket.sizes().values())


def test_the_second_backup_is_small(bucket, server, client, filled):
    first = backup(server, "create").split()[0]
    whole = size(bucket)
    assert whole > POINTS * 500
    upsert(client, filled, range(0, POINTS, 100), "second")
    assert f"{filled} ({POINTS} points)" in backup(server, "create")
    assert size(bucket) - whole < whole / 10
    assert first in backup(server, "list")
    backup(server, "verify")
    backup(server, "verify", first)
    assert "no backup" in backup(server, "verify", "2020-01-01", code=2)


def test_a_collection_is_restored_to_a_moment_between_two_writes(server, client, filled):
    moments = []
    for number in range(5):
        upsert(client, filled, range(number, POINTS + number, 7), f"write {number}")
        moments.append((now(), contents(client, filled)))
        time.sleep(0.01)
    copy = f"{filled}-copy"
    for moment, wanted in moments:
        backup(server, "restore", filled, "--to", moment, "--as", copy, "--replace")
        assert contents(client, copy) == wanted
    client.delete_collection(copy)


def test_text_ids_expiry_and_refused_writes_are_restored_as_they_were(server, client, name):
    path, copy = f"/collections/{name}", f"{name}-copy"
    call(server, "PUT", path, {"vectors": {"size": 4, "distance": "Dot"}, "expiry_config": {"expires_at_key": "until"}})
    points = [models.PointStruct(id=at, vector=[0, 1, 2, 3]) for at in (42, "42", "docs/intro.md#3", "only in the log")]
    client.upsert(name, points[:3])
    backup(server, "create")
    client.upsert(name, points[3:])
    client.set_payload(name, {"until": 1}, ["docs/intro.md#3"])
    with pytest.raises(Refused, match="409"):
        call(server, "POST", f"{path}/points/delete", {"points": ["42"], "only_if": {"version": 999}})
    backup(server, "restore", name, "--to", now(), "--as", copy)
    assert [point.id for point in contents(client, copy)] == [42, "42", "only in the log"]
    assert contents(client, copy) == contents(client, name)
    for collection in (name, copy):
        client.delete_collection(collection)


def test_an_alias_of_several_collections_gets_each_one_back(server, client, name):
    names = [f"{name}-a", f"{name}-b"]
    for one in names:
        call(server, "PUT", f"/collections/{one}", {"vectors": {"size": 1, "distance": "Dot"}})
        client.upsert(one, [models.PointStruct(id=1, vector=[1])])
    call(server, "POST", "/collections/aliases", {"actions": [{"create_alias": {"alias_name": name, "collection_name": "|".join(names)}}]})
    backup(server, "create")
    moment = now()
    for one in names:
        client.delete_collection(one)
    for count, one in enumerate(names, 1):
        backup(server, "restore", one, "--to", moment)
        assert client.count(name).count == count
    for one in names:
        client.delete_collection(one)


def test_a_wrong_delete_is_undone_here_and_in_another_cluster(bucket, server, client, filled):
    alias = f"{filled}-alias"
    create = models.CreateAlias(collection_name=filled, alias_name=alias)
    client.update_collection_aliases([models.CreateAliasOperation(create_alias=create)])
    wanted, moment = contents(client, filled), now()
    client.delete(filled, [1, 2, 3])
    assert f"3 missing points were restored to {filled}" in backup(server, "restore", filled, "--to", moment, "--missing")
    assert contents(client, filled) == wanted
    client.delete_collection(filled)
    assert f"{filled} is restored as {filled}; aliases: {alias}" in backup(server, "restore", filled, "--to", moment)
    assert contents(client, alias) == wanted
    refused = backup(server, "restore", filled, "--to", moment, code=2)
    assert "already exists" in refused and "--as" in refused and "--replace" in refused
    with Server(**bucket.for_backups()) as other:
        cluster = re.search("--cluster ([^ \n]+)", backup(other, "list"))[1]
        backup(other, "restore", filled, "--to", moment, "--cluster", cluster)
        connected = connect(other, "grpc")
        assert contents(connected, alias) == wanted
        connected.close()


def test_a_missing_bucket_fails_backups_and_nothing_else(bucket):
    with Server(**bucket.for_backups(BUCKET=bucket.config["BUCKET"].replace("://", "://no"))) as server:
        client = connect(server, "rest")
        client.create_collection("c", models.VectorParams(size=4, distance=models.Distance.DOT))
        upsert(client, "c", range(100), "first")
        assert "backup failed" in backup(server, "create", code=2)
        assert client.count("c").count == 100
        client.close()
