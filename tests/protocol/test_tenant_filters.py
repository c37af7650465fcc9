"""docs/protocol.md, "Tenant filters"."""

import jwt
import pytest
from expected import ids
from qdrant_client import grpc as pb
from quiver_server import Server
from test_strict_mode import COUNT, LISTINGS, NEAR, POINTS, QUERIES, WRITES
from wire import Rest, bad_request

REQUIRED = {"enabled": True, "require_tenant_filter": True}
TENANT_INDEX = {"type": "keyword", "is_tenant": True}
REFUSED = bad_request(
    "A tenant filter is required, on one of these keys: [k]. "
    "Help: Add a `match` with `value` or `any` on such a key to the top-level `must` of the filter."
)
#: Points 1 and 4.
OWN = {"key": "k", "match": {"value": "k1"}}
BY_TENANT = {"filter": {"must": [OWN]}}


def fill(rest, name, index=TENANT_INDEX, settings=REQUIRED):
    rest.create(name, {"vectors": {"size": 2, "distance": "Dot"}, "strict_mode_config": settings})
    rest.create_index(name, "k", index)
    rest.upsert(name, {"points": [point | {"vector": point["vector"][""]} for point in POINTS]})
    return name


@pytest.fixture(scope="module")
def tenants(rest, fresh_name):
    return fill(rest, fresh_name())


@pytest.mark.parametrize("read", QUERIES | LISTINGS | COUNT)
def test_every_read_by_a_filter_has_to_name_its_tenants(wire, tenants, read):
    call = (QUERIES | LISTINGS | COUNT)[read]
    with wire.refuses(REFUSED):
        call(wire, tenants, {"limit": 5})
    assert call(wire, tenants, {"limit": 5} | BY_TENANT)


@pytest.mark.parametrize(
    "clauses",
    [
        {},
        {"should": [OWN]},
        {"must_not": [OWN]},
        {"min_should": {"conditions": [OWN], "min_count": 1}},
        {"must": [{"should": [OWN, {"has_id": [2]}]}]},
        {"must": [{"must": [OWN]}]},
        {"must": [{"has_id": [1, 2]}]},
        {"must": [{"key": "n", "match": {"value": 1}}]},
        {"must": [{"key": "k", "match": {"except": ["k1"]}}]},
        {"must": [{"key": "k", "match": {"text": "k1"}}]},
        {"must": [{"key": "k", "match": {"prefix": "k"}}]},
        {"must": [{"is_empty": {"key": "k"}}]},
    ],
    ids=str,
)
def test_other_conditions_are_no_tenant_filter(wire, tenants, clauses):
    with wire.refuses(REFUSED):
        wire.scroll(tenants, {"filter": clauses})


@pytest.mark.parametrize("other", [{"values_count": {"gte": 0}}, {"is_empty": False}, {"is_null": False}, {"range": {"gte": 0}}])
def test_a_match_that_another_predicate_replaces_or_widens_is_no_tenant_filter(wire, tenants, other):
    """The client's conversion to gRPC would keep only the match."""
    field = {"key": "k", "match": {"keyword": "k1"}} | other
    with wire.refuses(REFUSED):
        wire.send_raw(
            rest=("POST", f"/collections/{tenants}/points/count", {"filter": {"must": [OWN | other]}}),
            grpc=("Count", pb.CountPoints(collection_name=tenants, filter={"must": [{"field": field}]})),
        )


def test_a_tenant_filter_finds_only_the_tenants_that_it_lists(wire, tenants):
    assert wire.ids(tenants, OWN) == [1, 4]
    assert wire.ids(tenants, {"key": "k", "match": {"any": ["k1", "k2"]}}) == [1, 2, 4, 5]
    assert wire.ids(tenants, {"key": "k", "match": {"any": []}}) == []
    assert wire.ids(tenants, must=[OWN], should=[{"has_id": [2, 4]}]) == [4]


@pytest.mark.parametrize("query", [{"fusion": "rrf"}, {"formula": "$score"}, NEAR, {"sample": "random"}], ids=str)
def test_each_prefetch_needs_a_tenant_filter_of_its_own_or_from_above(wire, tenants, query):
    unfiltered, filtered = {"query": NEAR}, {"query": NEAR} | BY_TENANT
    alternatives = {"query": NEAR, "filter": {"should": [{"has_id": [1, 2, 4]}]}}
    for body in ({"prefetch": [unfiltered, alternatives]} | BY_TENANT, {"prefetch": [filtered, filtered]}):
        assert sorted(ids(wire.query(tenants, body | {"query": query}))) == [1, 4]
    with wire.refuses(REFUSED):
        wire.query(tenants, {"prefetch": [filtered, unfiltered], "query": query})


def test_one_query_without_a_tenant_filter_fails_its_batch(wire, tenants):
    for batch in (wire.query_batch, wire.query_each):
        with wire.refuses(REFUSED):
            batch(tenants, [BY_TENANT, {}])


def test_counts_of_values_and_totals_need_a_tenant_filter(rest, tenants):
    for path, body in [
        ("count", {"distinct": "k"}),
        ("count", {"stats": {"key": "n"}}),
        ("query", {"prefetch": BY_TENANT, "query": NEAR, "with_total": True}),
    ]:
        with rest.refuses(REFUSED):
            rest.request("POST", tenants, f"/points/{path}", body)


def test_a_list_of_collections_and_an_alias_need_a_tenant_filter(wire, rest, tenants, fresh_name):
    unrestricted, alias = fill(rest, fresh_name(), settings={}), fresh_name()
    rest.change_aliases([{"create_alias": {"collection_name": tenants, "alias_name": alias}}])
    for name in (f"{unrestricted}|{tenants}", alias):
        with wire.refuses(REFUSED):
            wire.count(name)
    assert wire.count(f"{unrestricted}|{tenants}", BY_TENANT) == 4


def test_reads_by_id_and_writes_need_no_tenant_filter(wire, rest, tenants, fresh_name):
    assert ids(wire.retrieve(tenants, {"ids": [1, 2]})) == [1, 2]
    assert ids(wire.query(tenants, {"query": 2} | BY_TENANT)) == [4, 1]
    name = fill(rest, fresh_name())
    WRITES["delete"](wire, name, {"filter": {"must": [{"has_id": [1]}]}})
    assert wire.ids(name, OWN) == [4]


@pytest.mark.parametrize(
    "index, settings, why",
    [("keyword", REQUIRED, "no payload index has is_tenant"), (TENANT_INDEX, REQUIRED | {"enabled": False}, "is not enabled")],
)
def test_the_info_warns_while_the_setting_has_no_effect(wire, rest, name, index, settings, why):
    fill(rest, name, index, settings)
    assert wire.count(name) == len(POINTS)
    (warning,) = wire.info(name)["warnings"]
    assert "require_tenant_filter" in warning["message"] and why in warning["message"]


def test_the_setting_is_changed_like_others(wire, rest, name):
    fill(rest, name, settings={"enabled": True})
    wire.patch(name, {"strict_mode_config": {"require_tenant_filter": True}})
    wire.patch(name, {"strict_mode_config": {"max_query_limit": 50}})
    info = wire.info(name)
    assert info["config"]["strict_mode_config"] == REQUIRED | {"max_query_limit": 50} and not info.get("warnings")
    with wire.refuses(REFUSED):
        wire.count(name)
    wire.patch(name, {"strict_mode_config": {"require_tenant_filter": False}})
    assert wire.count(name) == len(POINTS)


def test_the_setting_survives_restarts_snapshots_and_copies():
    with Server() as server:
        fill(Rest(server), "c")
        for how in ("kill", "term"):
            server.restart(how)
            rest = Rest(server)
            with rest.refuses(REFUSED):
                rest.count("c")
        assert server.log_tail(100_000).count("switched to data format 3") == 1
        snapshot = rest.request("POST", "c", "/snapshots", None)["name"]
        (file,) = server.scratch.rglob(snapshot)
        # Earlier versions refuse this format. They would recover the collection without its restriction.
        assert file.read_bytes().startswith(b"QVRSNAP\x05")
        rest.request("PUT", "recovered", "/snapshots/recover", {"location": file.as_uri()})
        rest.create("copy", {"init_from": {"collection": "c"}})
        for name in ("recovered", "copy"):
            with rest.refuses(REFUSED):
                rest.count(name)
            assert rest.count(name, BY_TENANT) == 2


def test_a_token_for_a_tenant_is_a_tenant_filter():
    key = "a key that is long enough for HS256"

    def caller(server, credential):
        rest = Rest(server)
        rest.headers = rest.headers | {"api-key": credential}
        return rest

    def token(payload):
        return jwt.encode({"access": [{"collection": "c", "access": "r", "payload": payload}]}, key)

    with Server(settings={"SERVICE__API_KEY": key, "SERVICE__JWT_RBAC": "true"}) as server:
        fill(caller(server, key), "c")
        assert caller(server, token({"k": "k1"})).ids("c") == [1, 4]
        for credential in (key, token({"n": 1})):
            rest = caller(server, credential)
            with rest.refuses(REFUSED):
                rest.ids("c")
