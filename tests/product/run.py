"""Runs random episodes on real servers, and compares them with a model."""

import argparse
import collections
import functools
import itertools
import json
import os
import pathlib
import random
import sys
import tempfile
import time

sys.path += [str(pathlib.Path(__file__).resolve().parents[1] / suite) for suite in ("clients", "operators", "protocol", "cluster")]
# Servers are started while gRPC requests run, and gRPC need not prepare for a fork that is followed by an exec.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
# The threads of NumPy would spin on the cores that the servers need.
os.environ["OPENBLAS_NUM_THREADS"] = "1"

import client  # noqa: E402
import generate  # noqa: E402
import interfaces  # noqa: E402
import recall  # noqa: E402
from play import play  # noqa: E402
from shrink import shrink  # noqa: E402
from step import KINDS  # noqa: E402


def parse_arguments():
    parser = argparse.ArgumentParser(prog="scripts/product-test", description=__doc__)
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--short", action="store_true", help="take every kind of step with fixed seeds, and check what they cover")
    length.add_argument("--minutes", type=float, default=0, help="begin new episodes for this long (default: run one seed)")
    length.add_argument("--replay", type=pathlib.Path, metavar="FILE", help="run the steps that a failure has saved")
    parser.add_argument("--seed", type=int, default=random.randrange(10**9), help="the first seed (default: a random one)")
    parser.add_argument("--nodes", type=int, choices=[1, 3], help="the number of nodes (default: both)")
    parser.add_argument("--only", choices=["features", "indexes"], help="run one of the two kinds of episodes (default: both)")
    parser.add_argument("--without", type=lambda text: text.split(","), default=[], metavar="STEP,...", help="leave out steps, or `race`")
    parser.add_argument("--shrink", type=float, default=60, metavar="SECONDS", help="the time for shortening a failure (default: 60)")
    parser.add_argument("--keep-going", action="store_true", help="go on after a failure, and list the distinct failures at the end")
    options = parser.parse_args()
    if unknown := set(options.without) - ({*KINDS, "race"} - {"create", "load"}):
        parser.error(f"cannot leave out {', '.join(unknown)}; the steps are {', '.join(KINDS)}")
    return options


def episodes(options):
    """Yields the name, the number of nodes and the turns of each episode."""
    sizes, until = [options.nodes] if options.nodes else [1, 3], time.monotonic() + 60 * options.minutes
    has_features, has_indexes = options.only != "indexes", options.only != "features"
    if options.replay:
        head, *turns = map(json.loads, options.replay.read_text().splitlines())
        yield "replay", head["nodes"], turns
    elif options.short:
        for nodes in sizes:
            if has_features:
                yield from ((f"tour {number}", nodes, turns) for number, turns in enumerate(generate.tours(nodes, options.without)))
                yield "seed 1", nodes, generate.episode(1, nodes, options.without)
            if has_indexes:
                yield from ((name, nodes, turns) for name, turns in generate.index_tours(nodes, options.without))
    else:
        for seed in itertools.count(options.seed):
            if has_features:
                yield from ((f"seed {seed}", nodes, generate.episode(seed, nodes, options.without)) for nodes in sizes)
            if has_indexes:
                # Three replicas build three indexes, so only one seed in five has them.
                nodes = options.nodes or (1 if seed % 5 else 3)
                name, turns = generate.index_episode(seed, nodes, options.without)
                yield name, nodes, turns
            if time.monotonic() > until:
                break


def report(failure, nodes):
    """Prints a failure, and returns the directory in which it saves the steps and the logs."""
    directory = pathlib.Path(tempfile.mkdtemp(prefix="quiver-failure-"))
    steps = "".join(json.dumps(line) + "\n" for line in [{"nodes": nodes}, *failure.turns])
    for name, text in (failure.logs | {"steps.jsonl": steps}).items():
        (directory / name).write_text(text)
    print(f"{steps}FAILED: {failure.message}\nRun it again with: scripts/product-test --replay {directory}/steps.jsonl")
    return directory


def main():
    options, counts, sizes, failures = parse_arguments(), collections.Counter(), collections.Counter(), collections.defaultdict(list)
    for name, nodes, turns in episodes(options):
        began = time.monotonic()
        failure = play(nodes, turns, counts)
        sizes[nodes] += 1
        print(f"{name}, nodes {nodes}: {failure.signature if failure else 'ok'} ({time.monotonic() - began:.1f} s)")
        if failure:
            if failure.signature not in failures:
                failure = shrink(failure, functools.partial(play, nodes, counts=collections.Counter()), options.shrink)
            failures[failure.signature].append(report(failure, nodes))
            if not options.keep_going:
                break
    races = counts.pop("race", 0)
    print(f"{sizes[1]} episodes on one node and {sizes[3]} on three, with {counts.total()} steps and {races} races:")
    print(", ".join(f"{kind} {counts[kind]}" for kind in sorted(KINDS)))
    if recall.strategies:
        print(recall.summary())
    problems = [f"FAILED {signature} ({len(found)} times, first in {found[0]})" for signature, found in failures.items()]
    if options.short and not (failures or options.nodes or options.without):
        problems += interfaces.complaints(client.used) if options.only != "indexes" else []
        problems += recall.complaints() if options.only != "features" else []
    print("\n".join(problems) or "No failures.")
    return bool(problems)


if __name__ == "__main__":
    sys.exit(main())
