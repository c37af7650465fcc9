#!/usr/bin/env python3
"""Many tenants with a few points each in one collection, beside tenants that have collections of their own.

    python3 benches/tenants.py --server "$(scripts/build)" [--tenants 100000] [--points 3]

A tenant's points are found by a filter on an indexed field, and by a token that allows no others. One client searches in all
three ways in turns, for another tenant each time. Server and client share the machine.
"""

import argparse
import base64
import hashlib
import hmac
import json
import pathlib
import random
import statistics
import time

from connections import write_vectors
from many_collections import DIM, START_S, Caller, make, memory_kb, name, run, spread
from overload import Node

COLLECTION, KEY = "all", "0123456789abcdef" * 4
OWN = 100


def token(tenant: str) -> str:
    """Allows reading the points of the tenant."""
    encode = lambda data: base64.urlsafe_b64encode(data).rstrip(b"=")  # noqa: E731
    claims = {"access": [{"collection": COLLECTION, "access": "r", "payload": {"tenant": tenant}}]}
    text = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
    return (text + b"." + encode(hmac.digest(KEY.encode(), text, hashlib.sha256))).decode()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--server", type=pathlib.Path, required=True, help="the program")
    parser.add_argument("--tenants", type=int, default=100_000)
    parser.add_argument("--points", type=int, default=3, help="of each tenant")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--searches", type=int, default=400, help="of each kind in a round")
    parser.add_argument("--limit", type=float, default=600, help="seconds after which a round ends, however far it has come")
    arguments = parser.parse_args()
    tenants, points = arguments.tenants, arguments.points
    server = Node(arguments.server)
    server.settings = {"SERVICE__API_KEY": KEY, "SERVICE__JWT_RBAC": "true"}
    with server:
        base, payload = server.scratch / "base.npy", server.scratch / "payload.jsonl"
        write_vectors(base, tenants * points, DIM)
        # The points of a tenant come far apart, as they do in use.
        payload.write_text("".join(f'{{"tenant": "t{number % tenants}"}}\n' for number in range(tenants * points)))
        time.sleep(START_S)
        memory = [memory_kb(server)]
        files = ["--base", base, "--payload", payload, "--metric", "cosine"]
        server.run_bench("load", "--collection", COLLECTION, "--api-key", KEY, *files)
        time.sleep(START_S)
        memory.append(memory_kb(server))
        caller = Caller(server, arguments.limit)
        index = {"field_name": "tenant", "field_schema": {"type": "keyword", "is_tenant": True}}
        began = time.monotonic()
        caller.call("PUT", f"/collections/{COLLECTION}/index?wait=true", index)
        index_s = time.monotonic() - began
        time.sleep(START_S)
        memory.append(memory_kb(server))
        print(f"{tenants} tenants with {points} points of {DIM} dimensions each; {index_s:.1f} s to index their field")
        whole, of_index = ((memory[2] - before) / tenants for before in memory[:2])
        print(f"memory per tenant: {whole:.2f} KB, {of_index:.2f} of it for the index; ", end="")
        print(f"its plain vectors are {points * DIM * 4 / 1024:.2f}\n", flush=True)

        for number in range(OWN):
            make(caller, number, points=points)
        tokens = {number: token(f"t{number}") for number in random.sample(range(tenants), min(tenants, arguments.searches))}

        def by_filter(caller: Caller, number: int) -> None:
            only = {"must": [{"key": "tenant", "match": {"value": f"t{number}"}}]}
            caller.search(COLLECTION, points, filter=only)

        def by_token(caller: Caller, number: int) -> None:
            caller.search(COLLECTION, points, tokens[number])

        def own(caller: Caller, number: int) -> None:
            caller.search(name(number % OWN), points)

        ways = {"a collection of its own": own, "a filter": by_filter, "a token": by_token}
        done = {way: [] for way in ways}
        for _ in range(arguments.rounds):
            for way, job in ways.items():
                done[way].append(run([server], job, tokens, arguments.limit))
        print(f"{'search by':<26}{'p50 / p99, ms':>18}{'processor time, ms':>22}{'ratios':>22}")
        first = None
        for way, rounds in done.items():
            if errors := [error for one in rounds for error in one.errors]:
                print(f"{way}: {len(errors)} failed: {errors[0]}")
            seconds = sorted(second for one in rounds for second in one.seconds)
            cpu_s = sum(one.cpu_s for one in rounds) / len(seconds)
            figures = statistics.median(seconds), seconds[len(seconds) * 99 // 100], cpu_s
            first = first or figures
            ratios = " / ".join(f"{figure / other:.2f}" for figure, other in zip(figures, first))
            print(f"{way:<26}{spread(seconds):>18}{cpu_s * 1e3:>22.2f}{ratios:>22}")


if __name__ == "__main__":
    main()
