"""Checks that the steps have really used every route, gRPC method and subcommand that changes or carries data."""

import json
import re
import subprocess

from quiver_server import REPOSITORY, find_binary

#: A route that needs one of these permissions only reads, unless it returns a file.
READING = {"Nothing", "AnyRight", "ReadServer", "ReadCollection", "ReadPoints", "ReadSnapshots"}
EXCUSED = {
    "It changes no stored data.": ["clear_issues"],
    "It chains the three requests of the step rewind_partially. tests/clients/test_snapshots.py tests it.": [
        "recover_partial_snapshot_from",
    ],
    "It is delete_vector_name for the empty name. tests/clients/test_embed.py tests it.": ["delete_unnamed_vector"],
    "It only describes collections or lists snapshots.": [
        *(f"Collections/{name}" for name in ("Get", "List", "CollectionExists", "CollectionClusterInfo", "ListShardKeys")),
        *("Collections/ListAliases", "Collections/ListCollectionAliases", "Snapshots/List", "Snapshots/ListFull"),
    ],
    "It is another form of a query. tests/oracle compares these with a reference.": [
        *(f"Points/{name}" for name in ("Search", "SearchBatch", "SearchGroups", "SearchMatrixPairs", "SearchMatrixOffsets")),
        *(f"Points/{name}" for name in ("Recommend", "RecommendBatch", "RecommendGroups", "Discover", "DiscoverBatch")),
        *("Points/QueryBatch", "Points/QueryGroups"),
    ],
    "It only prints.": [
        f"quiver {name}" for name in ("search", "eval", "backup list", "cluster status", "cold check", "completions", "man")
    ],
    "It generates load with ordinary requests, or plots the results.": [
        f"quiver bench {name}" for name in ("load", "search", "requests", "null", "plot")
    ],
    "Every episode begins with it.": ["quiver serve"],
}


def routes():
    for path, operations in json.loads((REPOSITORY / "docs/openapi.json").read_text())["paths"].items():
        for method, operation in operations.items():
            if operation["x-quiver-need"] not in READING or "application/octet-stream" in operation["responses"]["200"]["content"]:
                yield operation["operationId"], f"{method.upper()} {re.sub('{.*?}', '[^/]+', path)}"


def grpc_methods():
    for file in (REPOSITORY / "proto").glob("*_service.proto"):
        service, *methods = re.findall(r"(?m)^\s*(?:service|rpc) (\w+)", file.read_text())
        yield from ((f"{service}/{method}",) * 2 for method in methods)


def subcommands(*words):
    text = subprocess.run([find_binary(), *words, "-h"], capture_output=True, text=True, check=True).stdout
    names = set(re.findall(r"(?m)^  (\w[\w-]*)", text.partition("Commands:\n")[2].partition("\n\n")[0])) - {"help"}
    for name in names:
        yield from subcommands(*words, name)
    if not names:
        yield (name := " ".join(["quiver", *words])), f"{name}( .*)?"


def complaints(used):
    patterns = dict([*routes(), *grpc_methods(), *subcommands()])
    unused = {name for name, pattern in patterns.items() if not any(re.fullmatch(pattern, one) for one in used)}
    excused = {name for names in EXCUSED.values() for name in names}
    missing = [f"No step uses `{name}`. Add one, or excuse it in tests/product/interfaces.py." for name in sorted(unused - excused)]
    return missing + [f"`{name}` needs no excuse in tests/product/interfaces.py." for name in sorted(excused - unused)]
