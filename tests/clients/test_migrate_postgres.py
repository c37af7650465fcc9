"""`quiver migrate` copies each row of a real PostgreSQL server once, and compares searches with those of pgvector.

scripts/client-tests installs the server from conda-forge, and sets TEST_POSTGRES_BIN to the directory of its `initdb`.
"""

import os
import pathlib
from collections.abc import Iterator

import pytest
from quiver_server import Server
from rest_calls import call
from stores.postgres_server import postgres
from test_migrate import migrate, points

PROGRAMS = os.environ.get("TEST_POSTGRES_BIN", "")
pytestmark = pytest.mark.skipif(not PROGRAMS, reason="TEST_POSTGRES_BIN does not name the directory of initdb")

# The view takes longer than the role's `statement_timeout` on any machine, so `big` can be small.
# The first three rows of `searched` are the queries. They include a zero vector and NULL.
MORE = """
    CREATE VIEW slow AS SELECT big.* FROM big, pg_sleep(1.1);
    CREATE TABLE searched (id int PRIMARY KEY, whole vector(3), "Half" halfvec(3));
    INSERT INTO searched SELECT i, v, v FROM generate_series(1, 30) i, LATERAL (SELECT ARRAY[sin(i), 3 * cos(i), i / 7.0] v) made;
    UPDATE searched SET whole = '[0,0,0]' WHERE id = 2;
    UPDATE searched SET "Half" = NULL WHERE id = 3 OR id > 8;
    UPDATE searched SET whole = NULL WHERE id = 30;
    CREATE TABLE top (id int PRIMARY KEY, v vector(2));
    CREATE TABLE middle (PRIMARY KEY (id)) INHERITS (top);
    CREATE TABLE bottom (PRIMARY KEY (id)) INHERITS (middle);
    INSERT INTO top VALUES (1, '[1,0]'); INSERT INTO middle VALUES (2, '[2,0]'); INSERT INTO bottom VALUES (3, '[3,0]');
    CREATE TABLE casts (id int PRIMARY KEY, v vector(2), vv vector(2), code text);
    CREATE INDEX ON casts USING hnsw ((v::halfvec(2)) halfvec_l2_ops);
    CREATE INDEX ON casts USING hnsw ((vv::halfvec(2)) halfvec_ip_ops);
    CREATE INDEX ON casts ((code::int));
    CREATE TABLE tiny (id int PRIMARY KEY, v vector(2));
    INSERT INTO tiny VALUES (1, '[1e-30,0]'), (2, '[0,1]');
    CREATE DATABASE hosted;
    \\connect hosted
    SET statement_timeout = 0;
    CREATE SCHEMA extensions;
    CREATE EXTENSION vector SCHEMA extensions;
    CREATE TABLE items (id int PRIMARY KEY, v extensions.vector(2));
    INSERT INTO items VALUES (1, '[1,2]'), (2, '[2,1]');
    CREATE VIEW slow_items AS SELECT items.* FROM items, pg_sleep(1.1);
    SELECT 'ALTER DATABASE hosted SET transaction_timeout = 1000' FROM pg_settings WHERE name = 'transaction_timeout' \\gexec
"""


@pytest.fixture(scope="module")
def database() -> Iterator[str]:
    tables = (pathlib.Path(__file__).with_name("documents") / "pg.sql").read_text()
    with postgres(pathlib.Path(PROGRAMS)) as (url, _, run_sql):
        run_sql(tables.replace("40000", "400") + MORE)
        yield f"{url}?sslmode=disable"


@pytest.fixture(scope="module")
def new() -> Iterator[Server]:
    with Server() as running:
        yield running


def test_a_pass_may_take_longer_than_the_statement_timeout(database: str, new: Server) -> None:
    assert "both have 400 points" in migrate(new, database, "--table", "big", "--distance", "dot")
    assert "both have 400 points" in migrate(new, database, "--table", "slow", "--as", "big", "--id-column", "id", "--distance", "dot")


def test_an_inherited_row_is_copied_once(database: str, new: Server) -> None:
    migrate(new, database, "--table", "parent", "--table", "child", "--distance", "dot")
    migrate(new, database, "--table", "parent", "--as", "alone", "--distance", "dot")
    assert [[point["id"] for point in points(new, name)] for name in ["parent", "child", "alone"]] == [[1], [2], [1, 2]]


def test_a_grandchild_is_copied_with_its_nearest_copied_ancestor(database: str, new: Server) -> None:
    migrate(new, database, "--table", "top", "--table", "middle", "--distance", "dot")
    assert [[point["id"] for point in points(new, name)] for name in ["top", "middle"]] == [[1], [2, 3]]


def test_a_pass_may_take_longer_than_the_transaction_timeout(database: str, new: Server) -> None:
    flags = ["--table", "slow_items", "--id-column", "id", "--distance", "dot", "--no-searches"]
    assert "both have 2 points" in migrate(new, database.replace("/postgres?", "/hosted?"), *flags)


def test_pgvector_may_be_outside_the_search_path(database: str, new: Server) -> None:
    printed = migrate(new, database.replace("/postgres?", "/hosted?"), "--table", "items", "--distance", "dot")
    assert "2 exact searches have the same scores" in printed


def test_a_vector_that_cannot_be_normalized_is_no_query(database: str, new: Server) -> None:
    assert "1 exact searches have the same scores" in migrate(new, database, "--table", "tiny", "--distance", "cosine")


def test_an_index_on_a_cast_counts_only_for_its_own_vector(database: str, new: Server) -> None:
    migrate(new, database, "--table", "casts")
    copy = call(new, "GET", "/collections/casts")
    assert {name: one["distance"] for name, one in copy["config"]["params"]["vectors"].items()} == {"v": "Euclid", "vv": "Dot"}
    assert not copy["payload_schema"]


def test_an_array_of_vectors_is_reported_as_payload(database: str, new: Server) -> None:
    assert "the column many is copied as payload" in migrate(new, database, "--table", "arr", "--distance", "dot")
    assert points(new, "arr")[0]["payload"] == {"many": ["[1,2]", "[3,4]"]}


def test_an_index_on_a_cast_tells_the_distance(database: str, new: Server) -> None:
    migrate(new, database, "--table", "expr")
    assert call(new, "GET", "/collections/expr")["config"]["params"]["vectors"]["distance"] == "Cosine"


def test_vectors_of_mixed_sizes_are_refused(database: str, new: Server) -> None:
    printed = migrate(new, database, "--table", "mixed", "--distance", "dot", code=2)
    assert "mixed" in printed and "dimension" in printed and "both have" not in printed


@pytest.mark.parametrize("distance", ["cosine", "dot", "euclid", "manhattan"])
def test_searches_have_the_scores_of_pgvector(database: str, new: Server, distance: str) -> None:
    printed = migrate(new, database, "--table", "searched", "--as", distance, "--distance", distance)
    # A zero vector is no query under Cosine.
    assert f"{5 if distance == 'cosine' else 6} exact searches have the same scores" in printed and "both have 30 points" in printed
