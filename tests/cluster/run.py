"""Cluster tests: runs nodes in network namespaces, injects faults, and checks that recorded histories are linearizable.

    python tests/cluster/run.py linearizability --short
    python tests/cluster/run.py linearizability --nodes 4 --each 6 --operations 60000 --seed 1
    python tests/cluster/run.py linearizability --nodes 1                  a single node, to test the harness
    python tests/cluster/run.py linearizability --kinds rollback,clone     only rolled-back and cloned volumes
    python tests/cluster/run.py kill-all | power | replace | damage        one kind of fault
    python tests/cluster/run.py scrub --each 200                           changes bytes of what running nodes have stored
    python tests/cluster/run.py stale --away-s 3600                        a node returns after this time
    python tests/cluster/run.py split                                      resharding, during which no request may fail
    python tests/cluster/run.py convert                                    copies in place, during each of which a leader is killed
    python tests/cluster/run.py expiry                                     points expire on nodes with wrong clocks
    python tests/cluster/run.py spill                                      memory runs out, while a replica moves and a node is killed
    python tests/cluster/run.py cold                                       offloads, wake-ups and forks during faults, also of the archive
    python tests/cluster/run.py update --released OLD-BINARY               a rolling update from another version
    python tests/cluster/run.py encrypt                                    node by node to encryption between them, and back
    python tests/cluster/run.py failover | rolling | refill | costs        measurements
    python tests/cluster/run.py elections                                  how many there are while nodes are busy
    python tests/cluster/run.py digest --node HOST:PORT --node HOST:PORT   compares the replicas of running nodes

The seed determines the faults and the requests of the clients, but not how processes interleave. Needs root. A failed run leaves
its history and the logs of the nodes in the folder --out.
"""

import argparse
import concurrent.futures
import contextlib
import itertools
import json
import os
import pathlib
import random
import secrets
import shutil
import signal
import socket
import statistics
import sys
import tempfile
import threading
import time
from collections import Counter

import checker
import cold
import expiry
import spill
from cluster import SCRATCH, Cluster, digest, read_replica
from faults import BALLAST_COUNT, SCRUB, UNCACHED, Faults
from history import ANY, COLLECTION, DIM, OK, READ, UNKNOWN, Clients, Workload, Op, Connections, save
from network import NetworkError
from node import PEER_PORT, SNAPSHOT_INSTALLED, CallError, Node, NodeError
from tenants import Tenants, has_cold_shards
from upgrade import Upgrade
from volumes import VOLUME_FAULTS, VolumeFaults

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "clients"))

from certificates import Authority  # noqa: E402

CALM_S = (1.0, 2.0)
#: The shares of reads, writes and deletions with --read-heavy.
READ_HEAVY = (90, 9, 1)
ONE_NODE = ["kill-all", "pause", "clock"]
SHORT = ["leader-kill", "partition", "pause", "reshard", "kill-all"]
LONG = ["leader-kill", "leader-restart", "follower-kill", "partition", "one-way", "slow-link", "pause", "clock", "membership", "catch-up", "reshard", "kill-all", "replace", "damage", *VOLUME_FAULTS]
#: `enable_tls` and `allow_plain` in each round of a change to encryption and back (docs/secure.md, "TLS between nodes").
ENCRYPT_ROUNDS = [(True, True), (True, False), (True, True), (False, False)]
#: Of the writes under faults.
CONDITIONAL_SHARE = 0.3
FAILURES_SHOWN = 10
#: Time limit for the first acknowledged write of a client after a kill.
FAILOVER_S = 15
#: How long a busy process does nothing.
STALL_S = 0.5
COST_SECONDS, COST_BATCH, COST_DIM = 4, 100, 128
#: More than a log keeps, so that a snapshot has to be sent.
REFILL_POINTS, REFILL_BATCH = 300_000, 1_000
#: Exceptions that count as failures of the test. Others are errors of the harness.
TEST_FAILURES = (NodeError, CallError, NetworkError)


class Aborted(Exception):
    """The scenario cannot continue after a failure, which has been reported."""


class Run:
    """One scenario with its failures, figures and operations."""

    def __init__(self, arguments):
        self.arguments, self.name, self.seed = arguments, arguments.scenario, arguments.seed
        self.random = random.Random(self.seed)
        self.failures, self.figures, self.ops = [], {}, []
        self.began = time.monotonic()
        self.out = pathlib.Path(arguments.out)
        given = {name: getattr(arguments, name) for name in ("seed", "nodes", "shards", "replicas", "each", "operations")}
        self.replay = f"scripts/cluster-test {self.name} {' '.join(f'--{name} {value}' for name, value in given.items())}"
        self.replay += " --short" if arguments.short else ""
        self.replay += f" --kinds {','.join(arguments.kinds)}" if arguments.kinds else ""
        if self.name == "stale":
            self.replay += f" --away-s {arguments.away_s} --replace-after-s {arguments.replace_after_s}"
        print(f"{self.name}: seed {self.seed}; again with: {self.replay}", flush=True)

    def note(self, text):
        print(f"  {time.monotonic() - self.began:6.1f} s  {text}", flush=True)

    def add_failure(self, text):
        self.failures.append(text)
        if len(self.failures) <= FAILURES_SHOWN:
            self.note(f"FAILURE: {text}")

    @contextlib.contextmanager
    def cluster(self, **options):
        """A cluster. Its logs and the history are kept after failures."""
        given = self.arguments
        with Cluster(options.pop("binary", given.binary), given.nodes, given.shards, given.replicas, **options) as cluster:
            try:
                cluster.create_collection()
                self.note(f"{given.nodes} nodes are ready")
                yield cluster
            except TEST_FAILURES as error:
                self.add_failure(str(error))
                raise Aborted from error
            finally:
                self.keep(cluster)

    def keep(self, cluster):
        started = [node for node in [*cluster.nodes, cluster.spare, *cluster.copies] if node.log_path.exists()]
        for node in started:
            if "panicked at" in node.log_text():
                self.add_failure(f"{node} panicked")
        if self.failures:
            kept = self.out / f"{self.name}-{self.seed}"
            kept.mkdir(parents=True, exist_ok=True)
            for node in started:
                shutil.copy(node.log_path, kept / f"node{node.number}.log")
            save(self.ops, kept / "history.jsonl")
            self.note(f"history and logs are in {kept}")

    @contextlib.contextmanager
    def clients(self, cluster, **workload):
        """Clients that run within the block. After it all replicas must converge, and the history must be linearizable."""
        clients = Clients(Workload(cluster.hosts, list(range(self.arguments.keys)), self.seed, **workload))
        final = []
        clients.start()
        try:
            yield clients
            clients.stop()
            final = self.wait_converged(cluster, clients.workload.keys)
        except TEST_FAILURES as error:
            self.add_failure(str(error))
        finally:
            clients.stop()
            self.ops = clients.ops + final
        self.check(clients)

    def wait_converged(self, cluster, keys):
        """Waits until replicas are equal. Returns final reads of all keys as operations of the history."""
        began = time.monotonic_ns()
        failures, values, digests = cluster.wait_converged(keys)
        for failure in failures:
            self.add_failure(failure)
        ended = time.monotonic_ns()
        self.figures["digests of replicas"] = f"{digests}, {(ended - began) / 1e9:.1f} s after the last write"
        return [Op(-1, key, READ, values.get(key), began, ended, OK) for key in keys]

    def check(self, clients):
        began = time.monotonic()
        wrong = checker.check(self.ops)
        for text in [f"key {key}: {reason}" for key, reason in wrong.items()] + clients.failures:
            self.add_failure(text)
        count = Counter((op.kind, op.outcome) for op in self.ops)
        done = sum(number for (_, outcome), number in count.items() if outcome == OK)
        if done < self.arguments.operations:
            self.add_failure(f"{done} operations are too few for a result")
        self.figures["operations"] = {f"{kind} {outcome}": number for (kind, outcome), number in sorted(count.items())}
        if clients.workload.conditional_share:
            self.figures["conditional writes"] = dict(conditional := Counter(op.outcome for op in self.ops if op.expects != ANY))
            if not conditional[OK]:
                self.add_failure("no conditional write took effect")
        keys = len({op.key for op in self.ops})
        self.figures["keys"] = f"{keys}, {len(wrong)} not linearizable, checked in {time.monotonic() - began:.1f} s"
        self.figures["reads that no node answered"] = clients.reads_lost

    def end(self):
        """Writes the summary and prints the result. Returns the exit code."""
        self.out.mkdir(parents=True, exist_ok=True)
        seconds = round(time.monotonic() - self.began, 1)
        summary = {"scenario": self.name, "seed": self.seed, "replay": self.replay, "nodes": self.arguments.nodes, "seconds": seconds}
        summary |= {"figures": self.figures, "failures": self.failures}
        (self.out / f"{self.name}-{self.seed}.json").write_text(json.dumps(summary, indent=2) + "\n")
        for name, value in self.figures.items():
            print(f"  {name}: {value}")
        print(f"{self.name}: {f'FAILED, {len(self.failures)} failures' if self.failures else 'ok'}, {seconds} s", flush=True)
        return bool(self.failures)


def soak(run, kinds, **options):
    """Injects faults, one after the other, while clients run."""
    plan = kinds * run.arguments.each
    run.random.shuffle(plan)
    coverage, recoveries = Counter(), []
    mix = READ_HEAVY if run.arguments.read_heavy else Workload.mix
    options["with_copies"] = "clone" in kinds
    with run.cluster(**options) as cluster, run.clients(cluster, mix=mix, conditional_share=CONDITIONAL_SHARE) as clients:
        faults = VolumeFaults(cluster, run.random, clients.workload)
        for at, kind in enumerate(plan, 1):
            time.sleep(run.random.uniform(*CALM_S))
            description = faults.inject(kind)
            recoveries.append(cluster.recover())
            coverage[kind] += 1
            run.note(f"{at}/{len(plan)} {kind}: {description}; all nodes accept writes {recoveries[-1]:.2f} s later; {clients.acknowledged()} operations")
        while clients.acknowledged() < run.arguments.operations:
            time.sleep(0.5)
    for kind in set(kinds):
        if coverage[kind] < run.arguments.each:
            run.add_failure(f"{kind} was injected {coverage[kind]} of {run.arguments.each} times")
    if "partition" in kinds:
        run.figures["writes and reads refused by nodes without a majority"] = faults.refused
        if not faults.refused:
            run.add_failure("no request was sent to a node without a majority")
    run.figures["faults"] = dict(coverage)
    run.figures["all nodes accept writes after a fault, s"] = spread(recoveries)


def split(run):
    """Doubles and halves the number of shards while clients run, all of whose requests must be answered."""
    seconds = []
    with run.cluster() as cluster, run.clients(cluster, timeouts_s=(10,), conditional_share=CONDITIONAL_SHARE) as clients:
        faults = Faults(cluster, run.random, clients.workload)
        for at in range(2 * run.arguments.each):
            time.sleep(run.random.uniform(*CALM_S))
            began = time.monotonic()
            description = faults.split()
            seconds.append(time.monotonic() - began)
            run.note(f"{at + 1}/{2 * run.arguments.each}: {description}; {clients.acknowledged()} operations")
    unknown = [op for op in run.ops if op.outcome == UNKNOWN]
    for op in unknown[:FAILURES_SHOWN]:
        run.add_failure(f"the outcome of a {op.kind} of {op.key} by client {op.client} is unknown: {op.note}")
    if clients.reads_lost:
        run.add_failure(f"{clients.reads_lost} reads were answered by no node")
    run.figures["resharding, s"] = spread(seconds)
    pauses = [max_gap([op.returned for op in client.ops if op.kind != READ and op.outcome == OK], client.ops[0].invoked, client.ops[-1].returned) for client in clients.clients]
    run.figures["longest pause of a client's writes, s"] = spread(pauses)


def convert(run: Run) -> None:
    """Gives the collection another metric and number of shards while clients run. Each time a leader is killed meanwhile."""
    path, count = f"/collections/{COLLECTION}", run.arguments.shards
    with run.cluster() as cluster, run.clients(cluster, conditional_share=CONDITIONAL_SHARE) as clients:
        for at in range(2 * run.arguments.each):
            time.sleep(run.random.uniform(*CALM_S))
            distance, cluster.shard_count = [("Euclid", count + 1), ("Dot", count)][at % 2]
            settings = {"vectors": {"size": DIM, "distance": distance}, "shard_number": cluster.shard_count}
            victim = cluster.wait_leader()
            cluster.nodes[0].call("PUT", path, settings | {"init_from": {"collection": COLLECTION, "wait": False}}, timeout=60)
            time.sleep(run.random.uniform(0, 0.3))
            victim.kill()
            cluster.start([victim])
            cluster.wait_until("the end of the copy", lambda: cluster.resharding() is None)
            cluster.recover()
            for node in cluster.nodes:
                if (found := node.call("GET", path)["config"]["params"]["vectors"]["distance"]) != distance:
                    run.add_failure(f"{node} has {found} instead of {distance}")
            run.note(f"{at + 1}/{2 * run.arguments.each}: {distance}, {victim} killed; {clients.acknowledged()} operations")
        while clients.acknowledged() < run.arguments.operations:
            time.sleep(0.1)


def expire(run: Run) -> None:
    """See expiry.py."""
    with run.cluster() as cluster:
        for what, failures in expiry.rounds(cluster, run.random, run.arguments.each):
            run.note(what)
            for failure in failures:
                run.add_failure(failure)


def spill_to_disk(run: Run) -> None:
    """See spill.py."""
    with run.cluster(settings=spill.SETTINGS, memory_mib=spill.MEMORY_MIB) as cluster:
        victims = itertools.cycle(run.random.sample(spill.VICTIMS, len(spill.VICTIMS)))
        for number in range(1, run.arguments.each + 1):
            one = spill.Round(cluster, run.random, f"large{number}", run.note)
            for failure in one.run(victims, run.arguments.short):
                run.add_failure(failure)
            run.figures[f"round {number}"] = one.figures()


@contextlib.contextmanager
def temporary_archive():
    with tempfile.TemporaryDirectory(prefix=f"{SCRATCH}{os.getpid()}-") as folder:
        yield cold.Archive(pathlib.Path(folder))


def cold_shards(run: Run) -> None:
    """See cold.py."""
    plan = (run.arguments.kinds or (cold.SHORT if run.arguments.short else cold.LONG + cold.WITHOUT_OFFLOADS)) * run.arguments.each
    run.random.shuffle(plan)
    with temporary_archive() as archive, run.cluster(settings=archive.settings, with_copies="clone" in plan) as cluster:
        with run.clients(cluster, conditional_share=CONDITIONAL_SHARE) as clients:
            with cold.Operator(cluster, clients.workload, run.add_failure) as operator:
                faults = cold.ColdFaults(cluster, run.random, operator, archive)
                run.figures["faults"] = dict(Counter(plan))
                for at, kind in enumerate(plan, 1):
                    time.sleep(run.random.uniform(*CALM_S) * (1 if run.arguments.short else 2))
                    description = faults.inject(kind)
                    run.note(f"{at}/{len(plan)} {kind}: {description}; all nodes accept writes {cluster.recover():.2f} s later")
                until = time.monotonic() + cold.EXTRA_S
                while time.monotonic() < until and (operator.shortfalls(len(plan)) or clients.acknowledged() < run.arguments.operations):
                    time.sleep(0.2)
            operator.finish()
            run.figures["operator"] = dict(operator.counts)
            for failure in operator.shortfalls(len(plan)):
                run.add_failure(failure)


def update(run: Run) -> None:
    """Updates the nodes from the released binary to the current one, one after the other, while clients run. See upgrade.py
    and tenants.py."""
    with_tenants = has_cold_shards(run.arguments.released)
    with temporary_archive() as archive, run.cluster(binary=run.arguments.released, settings=archive.settings if with_tenants else {}) as cluster:
        tenants = Tenants(cluster)
        for failure in tenants.create() if with_tenants else []:
            run.add_failure(f"before the update: {failure}")
        mixed = Upgrade(cluster, run.random, run.note)
        run.note(f"the release has written data of format {2 if mixed.has_format_2 else 1}")
        conditional_share = CONDITIONAL_SHARE if mixed.has_format_2 else 0
        with run.clients(cluster, timeouts_s=(10,), think_s=0.05, repeats_writes=True, conditional_share=conditional_share) as clients:
            time.sleep(run.random.uniform(*CALM_S))
            for node in run.random.sample(cluster.nodes, cluster.count):
                node.terminate()
                node.binary = run.arguments.binary
                cluster.start([node])
                recovery = cluster.recover()
                mixed.updated.append(node)
                for failure in itertools.chain(mixed.check(), tenants.check_stage(node) if with_tenants else []):
                    run.add_failure(f"after the update of {node}: {failure}")
                run.note(f"{node} updated; all nodes accept writes {recovery:.2f} s after it was ready; {clients.acknowledged()} operations")
            while clients.acknowledged() < run.arguments.operations:
                time.sleep(0.1)
            for failure in tenants.check_end() if with_tenants else []:
                run.add_failure(f"after the update: {failure}")
    run.figures["cold tenants"] = dict(tenants.counts) if with_tenants else "not tested, because the release has no cold shards"
    run.figures["recall of replicas, lowest"] = round(min(mixed.recalls), 3)
    run.figures["replicas moved between the versions"] = mixed.moves
    if lost := clients.reads_lost + clients.writes_lost:
        run.add_failure(f"{lost} requests failed on every node")


def encrypt(run: Run) -> None:
    """Changes a running cluster over to encryption between its nodes, and back, one node after the other, while clients run."""
    with run.cluster() as cluster, run.clients(cluster, timeouts_s=(10,), repeats_writes=True) as clients:
        authority = Authority(cluster.folder)
        for node in cluster.nodes:
            files = authority.sign(f"IP:{node.host}", f"node{node.number}")
            node.settings |= {f"QUIVER__{name}": value for name, value in files.items()}
        for enable_tls, allow_plain in ENCRYPT_ROUNDS[:2] if run.arguments.short else ENCRYPT_ROUNDS:
            for node in run.random.sample(cluster.nodes, cluster.count):
                node.terminate()
                node.settings["QUIVER__CLUSTER__P2P__ENABLE_TLS"] = str(enable_tls).lower()
                node.settings["QUIVER__CLUSTER__P2P__ALLOW_PLAIN"] = str(allow_plain).lower()
                cluster.start([node])
                recovery = cluster.recover()
                run.note(f"{node}: {enable_tls=}, {allow_plain=}; all nodes accept writes {recovery:.2f} s after it was ready")
            for node in cluster.nodes:
                if takes_plain(node) != (allow_plain or not enable_tls):
                    run.add_failure(f"{node} does not do as it is set about connections without encryption")
        while clients.acknowledged() < run.arguments.operations:
            time.sleep(0.1)
    if lost := clients.reads_lost + clients.writes_lost:
        run.add_failure(f"{lost} requests failed on every node")


def takes_plain(node: Node) -> bool:
    """Whether other nodes may connect without encryption: the answer is a frame of HTTP/2 then, which begins with its length."""
    with socket.create_connection((node.host, PEER_PORT), timeout=10) as connection:
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0]))
        try:
            return connection.recv(1) == b"\0"
        except ConnectionResetError:
            return False


def stale(run):
    """Stops a node for so long that the others have purged the log entries it lacks, and have moved its replicas if there was
    room. After its start it must have healthy replicas again."""
    away_s = run.arguments.away_s
    settings = {"QUIVER__CLUSTER__REPLACE_AFTER_S": str(run.arguments.replace_after_s)}
    with run.cluster(settings=settings) as cluster, run.clients(cluster, think_s=0.2) as clients:
        faults = Faults(cluster, run.random, clients.workload)
        time.sleep(2)
        victim = faults.some_node()
        peer = cluster.peer_id(victim)
        had = sorted(shard for shard, peers in cluster.peers_by_shard().items() if peer in peers)
        clients.workload.hosts = [host for host in cluster.hosts if host != victim.host]
        victim.kill()
        installed = victim.log_text().count(SNAPSHOT_INSTALLED)
        before, began = clients.acknowledged(), time.monotonic()
        for at in range(1, BALLAST_COUNT + 1):
            faults.write_ballast(cluster.wait_leader(other_than=victim))
            time.sleep(max(0.0, began + away_s * at / BALLAST_COUNT - time.monotonic()))
        away_s = time.monotonic() - began
        written = clients.acknowledged() - before
        left = sorted(shard for shard, peers in cluster.peers_by_shard().items() if len(peers) >= cluster.replica_count)
        run.note(f"{victim} ({peer}) with shards {had} was down for {away_s:.0f} s and {written} operations; fully replicated without it: {left}")
        began = time.monotonic()
        victim.spawn()
        # Clients use it at once, so that its answers are in the history.
        clients.workload.hosts = cluster.hosts
        victim.wait_ready()
        ready_s = time.monotonic() - began
        if cluster.peer_id(victim) != peer:
            run.add_failure(f"the peer id of {victim} changed from {peer} to {cluster.peer_id(victim)}")
        cluster.recover()
        cluster.wait_placed()
        cluster.wait_until(f"{victim} has replicas", lambda: any(peer in peers for peers in cluster.peers_by_shard().values()))
        replica_s = time.monotonic() - began
        run.note(f"{victim} is ready {ready_s:.2f} s after exec, and has active replicas after {replica_s:.2f} s")
        time.sleep(2)
        installed = victim.log_text().count(SNAPSHOT_INSTALLED) - installed
        if not left and len(had) == cluster.shard_count and not installed:
            run.add_failure(f"{victim} did not need a snapshot: it was not down for long enough")
    run.figures["snapshots installed"] = installed
    run.figures["down, s"], run.figures["operations meanwhile"] = round(away_s), written
    run.figures["its shards, and those fully replicated without it"] = [had, left]
    run.figures["from start to ready, to an active replica, s"] = [round(ready_s, 2), round(replica_s, 2)]


def spread(values, digits=3):
    """The median, the 99th percentile (nearest rank) and the maximum."""
    if not values:
        return None
    ordered = sorted(values)
    p99 = ordered[-(-99 * len(ordered) // 100) - 1]
    figures = {"p50": statistics.median(ordered), "p99": p99, "max": ordered[-1]}
    return {"count": len(ordered)} | {name: round(value, digits) for name, value in figures.items()}


def failover(run):
    """Measures how long writes fail after the leader is killed: for each client, until its next acknowledged write."""
    waits, slowest = [], []
    mix = READ_HEAVY if run.arguments.read_heavy else (0, 1, 0)
    with run.cluster() as cluster, run.clients(cluster, mix=mix, think_s=0.002, timeouts_s=(5,)) as clients:
        for at in range(run.arguments.kills):
            time.sleep(run.random.uniform(*CALM_S))
            leader = cluster.wait_leader()
            killed = time.monotonic_ns()
            leader.kill()
            if run.arguments.restart:
                leader.spawn()
            gaps = first_acknowledged(clients, killed)
            waits += gaps
            slowest.append(max(gaps))
            if not run.arguments.restart:
                leader.spawn()
            cluster.recover()
            run.note(f"{at + 1}/{run.arguments.kills} {leader} killed: clients' next write after {min(gaps):.3f} to {max(gaps):.3f} s")
    run.figures["write gap after a leader kill, per client, s"] = spread(waits)
    run.figures["write gap after a leader kill, slowest client, s"] = spread(slowest)


def first_acknowledged(clients, since):
    """Seconds until each client's first acknowledged write that it began after `since`."""
    gaps, until = {}, time.monotonic() + FAILOVER_S
    while len(gaps) < len(clients.clients):
        for client in clients.clients:
            if client.number not in gaps:
                found = (op for op in list(client.ops)[-500:] if op.invoked >= since and op.outcome == OK and op.kind != READ)
                if (op := next(found, None)) is not None:
                    gaps[client.number] = (op.returned - since) / 1e9
        if time.monotonic() > until:
            raise NodeError(f"{len(clients.clients) - len(gaps)} clients have no acknowledged write {FAILOVER_S} s after a leader was killed")
        time.sleep(0.005)
    return list(gaps.values())


def elections(run):
    """Counts elections while all nodes are busy: at full load, and then with a process paused for a moment in every round, too."""
    rounds = max(1, round(run.arguments.minutes * 60 / COST_SECONDS))
    with run.cluster() as cluster, concurrent.futures.ThreadPoolExecutor(1) as pool:
        settings = {"vectors": {"size": COST_DIM, "distance": "Dot"}, "shard_number": run.arguments.shards, "replication_factor": cluster.replica_count}
        cluster.nodes[0].call("PUT", "/collections/busy", settings, timeout=60)
        # Leaders of new shards may still move, after ten seconds.
        time.sleep(15)
        for what, pause_s in (("full load", 0), (f"full load, and a pause of {STALL_S} s in each round", STALL_S)):
            before, began, points = cluster.elections(), time.monotonic(), 0
            for _ in range(rounds):
                load = pool.submit(upsert_rate, cluster.hosts, "busy", COST_BATCH, random.Random(run.seed))
                time.sleep(run.random.uniform(COST_SECONDS / 2, COST_SECONDS))
                if pause_s:
                    node = run.random.choice(cluster.nodes)
                    node.pause()
                    time.sleep(pause_s)
                    node.resume()
                points += load.result()[0]
            hours, count = (time.monotonic() - began) / 3600, cluster.elections() - before
            run.figures[what] = {"elections": count, "per hour": round(count / hours, 1), "rounds": rounds, "points written": points}


def rolling(run):
    """Restarts every node by SIGTERM, one after the other, while clients run."""
    windows = []
    with run.cluster() as cluster, run.clients(cluster, think_s=0.002, timeouts_s=(5,)) as clients:
        time.sleep(2)
        for at in range(run.arguments.rounds):
            for node in cluster.nodes:
                began = time.monotonic_ns()
                node.terminate()
                ended = time.monotonic_ns()
                cluster.start([node])
                recovery = cluster.recover()
                windows.append((began, time.monotonic_ns()))
                description = f"stopped in {(ended - began) / 1e9:.2f} s, all nodes accept writes {recovery:.2f} s after it was ready"
                run.note(f"round {at + 1}, {node}: {description}")
                time.sleep(1)
    written = [[op.returned for op in client.ops if op.kind != READ and op.outcome == OK] for client in clients.clients]
    every = sorted(sum(written, []))
    gaps = [max_gap(times, *window) for window in windows for times in written]
    run.figures["longest pause of a client's writes per restart, s"] = spread(gaps)
    run.figures["longest time without any write per restart, s"] = spread([max_gap(every, *window) for window in windows])
    if clients.reads_lost:
        run.add_failure(f"{clients.reads_lost} reads were answered by no node")


def max_gap(times, began, ended):
    """The longest time without one of `times`, from `began` to `ended` (all in ns), in seconds."""
    inside = [began, *(at for at in times if began <= at <= ended), ended]
    return max(later - earlier for earlier, later in zip(inside, inside[1:])) / 1e9


def refill(run):
    """Measures the time and CPU time of a new node that replaces one with many points, beside those of writing the points."""
    with run.cluster() as cluster:
        victim, path = cluster.nodes[-1], "/collections/refill"
        settings = {"vectors": {"size": COST_DIM, "distance": "Dot"}, "shard_number": 1, "replication_factor": cluster.replica_count}
        cluster.nodes[0].call("PUT", path, settings, timeout=60)
        is_linked = lambda: victim.call("GET", path)["indexed_vectors_count"] == REFILL_POINTS  # noqa: E731
        is_there = lambda: any(shard["state"] == "Active" for shard in victim.call("GET", f"{path}/cluster")["local_shards"])  # noqa: E731
        before, connections = victim.cpu_s(), Connections()
        # Composed of prepared pieces, because this process shares its cores with the nodes.
        pieces = [",".join(f"{run.random.random():.6f}" for _ in range(COST_DIM // 4)) for _ in range(1_000)]
        for start in range(0, REFILL_POINTS, REFILL_BATCH):
            points = (f'{{"id": {id}, "vector": [{",".join(run.random.choices(pieces, k=4))}]}}' for id in range(start, start + REFILL_BATCH))
            status, answer = connections.send(cluster.hosts[0], "PUT", f"{path}/points?wait=true", f'{{"points": [{",".join(points)}]}}', 60)
            if status != 200:
                raise NodeError(f"points were refused: {status} {answer[:200]}")
        connections.close()
        cluster.wait_until("all points indexed", is_linked)
        run.figures["CPU time when they were written, s"] = round(victim.cpu_s() - before, 1)
        # Nodes write checkpoints of their indexes every 5 s.
        time.sleep(10)
        victim.kill()
        victim.wipe()
        began = time.monotonic()
        cluster.start([victim])
        cluster.wait_until("the shard on the new node", is_there)
        run.figures["from start to an active replica, s"] = round(time.monotonic() - began, 1)
        cluster.wait_until("all points indexed", is_linked)
        run.figures["from start to a complete index, s"] = round(time.monotonic() - began, 1)
        run.figures["CPU time of the new node, s"] = round(victim.cpu_s(), 1)


def costs(run):
    """Measures the costs of replicas and shards: upserts per second of 8 clients, in batches and one by one, traffic
    between nodes per byte of vectors, and searches per second."""
    with run.cluster() as cluster:
        for replicas in sorted({1, min(3, cluster.count), cluster.count}):
            for shards in (1, 4):
                name = f"costs{replicas}x{shards}"
                settings = {"vectors": {"size": COST_DIM, "distance": "Dot"}, "shard_number": shards, "replication_factor": replicas}
                cluster.nodes[0].call("PUT", f"/collections/{name}", settings, timeout=60)
                for batch in (COST_BATCH, 1):
                    sent = cluster.network.sent(cluster.count)
                    count, times = upsert_rate(cluster.hosts, name, batch, run.random)
                    sent = cluster.network.sent(cluster.count) - sent
                    figures = {"points per s": round(count / COST_SECONDS), "request, ms": spread([s * 1e3 for s in times], 1)}
                    figures["bytes sent per byte of vectors"] = round(sent / (count * COST_DIM * 4), 2)
                    run.figures[f"{replicas} replicas, {shards} shards, batches of {batch}"] = figures
                asked = [json.dumps({"query": [run.random.random() for _ in range(COST_DIM)], "limit": 10}).encode() for _ in range(50)]
                times = ask_all(cluster.hosts, "POST", f"/collections/{name}/points/query", asked)
                run.figures[f"{replicas} replicas, {shards} shards, searches"] = {
                    "per s": round(len(times) / COST_SECONDS),
                    "ms": spread([s * 1e3 for s in times], 1),
                }
                cluster.nodes[0].call("DELETE", f"/collections/{name}", timeout=60)


def upsert_rate(hosts, collection, batch, rng):
    """The number of points written, and the time of each request."""
    bodies = []
    for at in range(50):
        points = [{"id": at * batch + i, "vector": [rng.random() for _ in range(COST_DIM)]} for i in range(batch)]
        bodies.append(json.dumps({"points": points}).encode())
    times = ask_all(hosts, "PUT", f"/collections/{collection}/points?wait=true", bodies)
    return len(times) * batch, times


def ask_all(hosts, method, path, bodies):
    """Sends requests from 8 clients for COST_SECONDS, each to one node. Returns the seconds that each took."""
    until, times, refusals = time.monotonic() + COST_SECONDS, [], []

    def ask(number):
        connections, at = Connections(), number
        while time.monotonic() < until:
            began = time.monotonic()
            status, answer = connections.send(hosts[number % len(hosts)], method, path, bodies[at % len(bodies)], 30)
            if status == 200:
                times.append(time.monotonic() - began)
            else:
                refusals.append(f"{status} {answer[:200]}")
            at += 8
        connections.close()

    threads = [threading.Thread(target=ask, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if refusals:
        raise NodeError(f"{len(refusals)} requests failed, one with {refusals[0]}")
    return times


def compare_digests(arguments):
    """Compares the replicas of running nodes. Returns the exit code."""
    digests = {}
    for node in arguments.node:
        host, port = node.rsplit(":", 1)
        failures = []
        content = read_replica(host, failures, arguments.collection, int(port))
        digests[node] = digest(content)
        print(f"{node}: {len(content)} points, digest {digests[node]}", *failures, sep="\n  ")
    return len(set(digests.values())) > 1


SCENARIOS = {
    "linearizability": lambda run: soak(run, run.arguments.kinds or default_kinds(run.arguments)),
    "kill-all": lambda run: soak(run, ["kill-all"]),
    "power": lambda run: soak(run, ["power-all"] + ["power-one"] * (run.arguments.nodes > 1), with_disks=True),
    "replace": lambda run: soak(run, ["replace"]),
    "damage": lambda run: soak(run, ["damage"]),
    "scrub": lambda run: soak(run, ["bit-rot"], settings=SCRUB | UNCACHED, on_disk=True),
    "stale": stale,
    "split": split,
    "convert": convert,
    "expiry": expire,
    "spill": spill_to_disk,
    "cold": cold_shards,
    "update": update,
    "encrypt": encrypt,
    "failover": failover,
    "elections": elections,
    "rolling": rolling,
    "refill": refill,
    "costs": costs,
}


def default_kinds(arguments):
    if arguments.nodes == 1:
        return ONE_NODE
    return SHORT if arguments.short else LONG


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenario", choices=[*SCENARIOS, "digest"])
    parser.add_argument("--short", action="store_true", help="three nodes, and a few kinds of faults once each")
    parser.add_argument("--seed", type=int, help="default: a new one each time")
    parser.add_argument("--nodes", type=int, help="default: 4 if replicas move between nodes, else 3")
    parser.add_argument("--shards", type=int, help="default: 2; 1 in measurements")
    parser.add_argument("--replicas", type=int, default=3)
    parser.add_argument("--keys", type=int, default=200)
    parser.add_argument("--each", type=int, help="how often each kind of fault is injected; default: 6, in a short run 1")
    parser.add_argument("--operations", type=int, help="minimum of acknowledged operations; default: 60000 in a long linearizability run")
    parser.add_argument("--kinds", type=lambda text: text.split(","), help=f"faults of linearizability and cold, of {','.join(LONG)},power-one,power-all; cold also has archive")
    parser.add_argument("--read-heavy", action="store_true", help="of linearizability and failover: most requests are reads, under leases")
    parser.add_argument("--kills", type=int, default=20, help="of failover")
    parser.add_argument("--restart", action="store_true", help="of failover: starts the killed leader again at once, as a supervisor does")
    parser.add_argument("--minutes", type=float, default=3, help="of elections: how long each of its two parts takes at least")
    parser.add_argument("--away-s", type=float, default=3600, help="of stale: how long the node is down")
    parser.add_argument("--replace-after-s", type=int, default=300, help="of stale: cluster.replace_after_s")
    parser.add_argument("--rounds", type=int, default=5, help="of rolling")
    parser.add_argument("--binary", default=os.environ.get("QUIVER_BINARY"), help="default: $QUIVER_BINARY")
    parser.add_argument("--released", default=os.environ.get("QUIVER_RELEASED_BINARY"), help="of update: the older binary; default: $QUIVER_RELEASED_BINARY")
    parser.add_argument("--out", default=f"{tempfile.gettempdir()}/quiver-cluster-results", help="folder for summaries, and for logs of failed runs")
    parser.add_argument("--node", action="append", default=[], metavar="HOST:PORT", help="of digest")
    parser.add_argument("--collection", default=COLLECTION, help="of digest")
    arguments = parser.parse_args()
    if arguments.scenario == "digest":
        return compare_digests(arguments)
    if os.geteuid() != 0:
        parser.error("network namespaces need root")
    if not arguments.binary:
        parser.error("set QUIVER_BINARY, or give --binary")
    if arguments.scenario == "update" and not arguments.released:
        parser.error("set QUIVER_RELEASED_BINARY, or give --released")
    is_soak = arguments.scenario in ("linearizability", "kill-all", "power", "replace", "damage", "scrub", "stale", "split", "cold", "update", "encrypt")
    is_long = arguments.scenario == "linearizability" and not arguments.short
    is_long_cold = arguments.scenario == "cold" and not arguments.short
    defaults = {
        "seed": secrets.randbits(32),
        "nodes": 4 if is_long or is_long_cold or arguments.scenario in ("damage", "scrub", "stale", "spill") else 5 if arguments.scenario == "costs" else 3,
        "shards": 2 if is_soak else 1,
        "each": 1 if arguments.short else 6,
        "operations": 60_000 if is_long and arguments.nodes != 1 else 1_000 if arguments.scenario == "stale" else 2_000,
    }
    if arguments.scenario == "cold" and arguments.short:
        # The clients are idle for much of the time.
        defaults["operations"] = 300
    for name, value in defaults.items():
        if getattr(arguments, name) is None:
            setattr(arguments, name, value)
    # Exits through the context managers, which remove processes, namespaces and mounts.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    run = Run(arguments)
    try:
        SCENARIOS[run.name](run)
    except TEST_FAILURES as error:
        run.add_failure(str(error))
    except Aborted:
        pass
    return run.end()


if __name__ == "__main__":
    sys.exit(main())
