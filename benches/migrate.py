#!/usr/bin/env python3
"""`quiver migrate` from a server that is written to, and from PostgreSQL with pgvector: how long, and is anything lost?

    python3 benches/migrate.py --server "$(scripts/build)" --words FOLDER                    # of scripts/glove.py
    python3 benches/migrate.py --server "$(scripts/build)" --words FOLDER --postgres BIN     # the folder of initdb and psql

PostgreSQL is started here; as `nobody` if this runs as root. With `--rows 1000` it is a test of a few seconds.
"""

import argparse
import concurrent.futures
import itertools
import pathlib
import subprocess
import sys
import threading
import time

import numpy as np

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "clients"))

from copies import differing, write
from quiver_server import Server
from rest_calls import call
from stores.postgres_server import PASSWORD, postgres

KINDS = """
    CREATE TABLE kinds (key text PRIMARY KEY, "Half" halfvec(2), free vector, words sparsevec(9), price numeric, tags text[],
        "made at" timestamptz, p jsonb);
    CREATE INDEX ON kinds USING hnsw ("Half" halfvec_l2_ops); CREATE INDEX ON kinds ("made at"); CREATE INDEX ON kinds USING gin (tags);
    INSERT INTO kinds VALUES ('a/b', '[0.1,2]', '[1e-7,2,3]', '{1:0.5,9:2}/9', 1.50, '{x,y}', '2020-01-02 03:04Z', '{"a": [null]}');
    INSERT INTO kinds (key, words) VALUES ('5C56C79369F34FBF87E6C4BF54C28C26', '{}/9');
    CREATE VIEW twice AS SELECT 1 AS key, free FROM kinds;
"""


def migrate(target: Server, source: str, *flags: str, code: int = 0) -> str:
    began = time.monotonic()
    command = [target.binary, "migrate", "--url", target.url, "--from", source, *flags]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == code and PASSWORD not in done.stdout + done.stderr, done.stdout + done.stderr
    if done.stdout:
        print(f"{done.stdout}{time.monotonic() - began:.1f} s", flush=True)
    return done.stderr


def from_server(target: Server, words: pathlib.Path) -> int:
    """Returns how many points differ from what the writer has noted."""
    points, stopping = dict(enumerate(np.load(words / "base.npy"))), threading.Event()
    with Server(target.binary) as source, concurrent.futures.ThreadPoolExecutor(1) as pool:
        # Without a graph, here and in the copy: building one is not what is measured.
        call(source, "PUT", "/collections/words", {"vectors": {"size": len(points[0]), "distance": "Cosine"}, "hnsw_config": {"m": 0}})
        for first in range(0, len(points), 5000):
            keys = range(first, min(first + 5000, len(points)))
            batch = [{"id": key, "vector": points[key].tolist(), "payload": {"n": key}} for key in keys]
            call(source, "PUT", "/collections/words/points?wait=true", {"points": batch})
        writes = pool.submit(write, source, points, stopping)
        try:
            migrate(target, source.url, "--passes", "2", code=2)
        finally:
            stopping.set()
        print(f"{len(writes.result())} writes meanwhile; now they have stopped")
        migrate(target, source.url)
    return differing(target, points)


def check_kinds(target: Server, url: str) -> None:
    """The types of columns, and what is refused."""
    assert "--from-ca-cert" in migrate(target, url, code=2)
    url += "?sslmode=disable"
    assert "PGPASSWORD" in migrate(target, url.replace(PASSWORD, f"{PASSWORD}2"), code=2)
    assert "column free do not determine a single distance" in migrate(target, url, "--table", "kinds", code=2)
    assert "--id-column" in migrate(target, url, "--table", "twice", code=2)
    assert "several points with the id 1" in migrate(target, url, "--table", "twice", "--id-column", "key", "--distance", "dot", code=2)
    migrate(target, url, "--table", "kinds", "--distance", "euclid")
    bare, full = call(target, "POST", "/collections/kinds/points/scroll", {"with_vector": True})["points"]
    assert (bare["id"], full["id"]) == ("5c56c793-69f3-4fbf-87e6-c4bf54c28c26", "a/b")
    assert full["vector"] == {"Half": [0.099975586, 2], "free": [1e-7, 2, 3], "words": {"indices": [0, 8], "values": [0.5, 2]}}
    assert full["payload"] == {"price": 1.5, "tags": ["x", "y"], "made at": "2020-01-02T03:04:00+00:00", "p": {"a": [None]}}
    indexes = call(target, "GET", "/collections/kinds")["payload_schema"]
    found = {field: (index["data_type"], index["points"]) for field, index in indexes.items()}
    assert found == {'"made at"': ("datetime", 1), "tags": ("keyword", 1)}


def from_postgres(target: Server, words: pathlib.Path, programs: pathlib.Path, rows: int) -> int:
    """Returns how many points differ from the rows."""
    points = dict(itertools.islice(enumerate(np.load(words / "base.npy")), rows))
    with postgres(programs) as (url, certificate, run_sql):
        run_sql(f"CREATE EXTENSION vector; {KINDS}")
        check_kinds(target, url)
        table = f"CREATE TABLE words (id bigint PRIMARY KEY, title text, embedding vector({len(points[0])}));"
        lines = "".join(f"{key}\tword {key}\t{vector.tolist()}\n" for key, vector in points.items())
        run_sql(f"{table}\nCOPY words FROM STDIN;\n{lines}\\.\n")
        run_sql("CREATE INDEX ON words USING ivfflat (embedding vector_cosine_ops) WITH (lists = 2);")
        migrate(target, url, "--table", "words", "--from-ca-cert", str(certificate))
    assert call(target, "GET", f"/collections/words/points/{rows - 1}")["payload"] == {"title": f"word {rows - 1}"}
    return differing(target, points)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--server", type=pathlib.Path, required=True)
    parser.add_argument("--words", type=pathlib.Path, required=True)
    parser.add_argument("--postgres", type=pathlib.Path)
    parser.add_argument("--rows", type=int, default=100_000)
    flags = parser.parse_args()
    with Server(flags.server) as target:
        wrong = from_postgres(target, flags.words, flags.postgres, flags.rows) if flags.postgres else from_server(target, flags.words)
    print(f"{wrong} points differ")
    sys.exit(bool(wrong))


if __name__ == "__main__":
    main()
