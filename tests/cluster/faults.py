"""Faults of a cluster. Each is injected and removed, and returns a description. It fails if it had no effect."""

import base64
import concurrent.futures
import contextlib
import os
import pathlib
import re
import struct
import time
import urllib.request
from collections.abc import Iterable

from history import COLLECTION, DELETE, OK, READ, WIDE_DIM, WRITE, Client, vector, wide_vector
from cluster import BALLAST_ID, LEADER_S, REFUSED_IDS, read_replica
from node import EXIT_DAMAGED, HTTP_PORT, SNAPSHOT_INSTALLED, CallError, Node, NodeError

#: Longer than an election.
PAUSE_S = (3.5, 6.0)
HOLD_S = (3.0, 6.0)
WALL_JUMP_S = 600
MONOTONIC_JUMP_S = 20
RATE_PPM = 100_000
SLOW_KBIT = 1000
#: A shard keeps 64 MiB of log entries for lagging replicas, estimated by their average size. Several times as much makes
#: sure that the entries that a node lacks have been purged.
BALLAST_BYTES, BALLAST_COUNT = 900_000, 320
#: A node that is alone keeps no more than 32 MiB of a shard's log. With less ballast it could make the shard anew from that.
PURGING_COUNT = 50
#: Points beside the ballast, so that each table of a node that is alone has several blocks.
FILLER_IDS = range(BALLAST_ID + 1, BALLAST_ID + 3001)
#: More than what follows the points in a table of the test. Without that none of them can be read.
TABLE_END_BYTES = 8 << 10
#: Points of a collection that is created just before all nodes are killed.
NEW_COLLECTION_POINTS = 20
#: How long an isolated node with damaged data is observed.
KEPT_S = 5
#: How often a node may exit because of damaged data before it is healthy: at its start, and while it runs.
DAMAGED_ENDS_MAX = 3
#: What is stored, and in which files of a node's data.
STORED = {
    "log table": "storage/raftdb/db/*.sst",
    "write-ahead log": "storage/raftdb/db/*.log",
    "log manifest": "storage/raftdb/db/MANIFEST-*",
    "point table": "storage/kvdb/db/*.sst",
    "blob": "storage/kvdb/db/*.blob",
    "point manifest": "storage/kvdb/db/MANIFEST-*",
    "name of a manifest": "storage/*/db/CURRENT",
    "format version": "storage/*/format_version",
    "index": "storage/index/*/*/*",
    "snapshot": "snapshots/*/*.snapshot",
    "mapped vectors": None,
    "vector locations": "storage/kvdb/locations/*",
    "wide vector": "storage/kvdb/db/*.sst",
}
#: Settings with which nodes read everything again and again, and what they log after each pass.
SCRUB = {"QUIVER__STORAGE__SCRUB_INTERVAL_S": "1", "QUIVER__STORAGE__SCRUB_MB_PER_S": "1000"}
SCRUBBED = "verified all stored data"
UNCACHED = {"QUIVER__STORAGE__VECTOR_CACHE_MB": "0"}
#: In messages about damage that the node has repaired by itself.
REPAIRED = re.compile("rewritten|rewriting|rebuilding a damaged shard")
#: Where a node names the points that it has lost.
LOST = re.compile(r'points are damaged on the disk.* points="([^"]*)"')
#: The number of the client that mends them.
OPERATOR = -2


class Faults:
    """Faults of one cluster. Some remove a node from `workload`, so that clients do not use it."""

    def __init__(self, cluster, rng, workload):
        self.cluster, self.random, self.workload = cluster, rng, workload
        self.ballast_serial = 0
        self.has_changed_vector = False
        self.turns = {}
        #: Number of requests that nodes without a majority refused.
        self.refused = 0

    def next_of(self, *kinds):
        """One of `kinds`, in random order without repetition until all were used."""
        left = self.turns.setdefault(kinds, [])
        if not left:
            left += self.random.sample(kinds, len(kinds))
        return left.pop()

    def inject(self, kind):
        return getattr(self, kind.replace("-", "_"))()

    def hold(self, span=HOLD_S):
        time.sleep(self.random.uniform(*span))

    def some_shard(self):
        return self.random.choice(self.cluster.shard_numbers())

    def some_node(self):
        """A random node, in half of the cases a leader."""
        leader = self.cluster.wait_leader(self.some_shard())
        return leader if self.random.random() < 0.5 else self.random.choice(self.cluster.nodes)

    def leader_kill(self):
        shard = self.some_shard()
        leader = self.cluster.wait_leader(shard)
        leader.kill()
        began = time.monotonic()
        new = self.cluster.wait_leader(shard, other_than=leader)
        text = f"{leader} killed, {new} seen leading after {time.monotonic() - began:.2f} s"
        self.hold((0.5, 3.0))
        self.cluster.start([leader])
        return text

    def leader_restart(self):
        """Kills a leader and starts it again at once, as a supervisor does."""
        shard = self.some_shard()
        leader = self.cluster.wait_leader(shard)
        leader.kill()
        self.cluster.start([leader])
        return f"{leader} killed and started again, {self.cluster.wait_leader(shard)} leads"

    def follower_kill(self):
        shard = self.some_shard()
        leader = self.cluster.wait_leader(shard)
        victim = self.random.choice([node for node in self.cluster.nodes if node is not leader])
        victim.kill()
        self.hold((0.5, 3.0))
        self.cluster.wait_leader(shard, other_than=victim)
        self.cluster.start([victim])
        return f"{victim} killed, {leader} led"

    def kill_all(self):
        """Kills all nodes just after a collection was created."""
        nodes = list(self.cluster.nodes)
        self.random.shuffle(nodes)
        settings = {"vectors": {"size": 1, "distance": "Dot"}, "replication_factor": self.cluster.replica_count}
        nodes[0].call("PUT", "/collections/young", settings, timeout=60)
        points = [{"id": id, "vector": [1.0]} for id in range(NEW_COLLECTION_POINTS)]
        nodes[-1].call("PUT", "/collections/young/points?wait=true", {"points": points}, timeout=60)
        for node in nodes:
            node.process.kill()
        for node in nodes:
            node.kill()
        time.sleep(self.random.uniform(0, 1.0))
        began = time.monotonic()
        self.cluster.start(nodes)
        ready_s = time.monotonic() - began
        found = nodes[0].call("POST", "/collections/young/points/count", {"exact": True}, timeout=60)["count"]
        if found != NEW_COLLECTION_POINTS:
            raise NodeError(f"{found} of {NEW_COLLECTION_POINTS} points are left of a collection that was created just before all nodes were killed")
        nodes[-1].call("DELETE", "/collections/young", timeout=60)
        return f"all {len(nodes)} killed, all ready {ready_s:.2f} s after exec"

    def partition(self):
        """Separates a minority of the nodes from the others."""
        first = self.some_node()
        others = [node for node in self.cluster.nodes if node is not first]
        chosen = [first, *self.random.sample(others, self.random.randint(0, (len(others) - 2) // 2))]
        minority = [node.number for node in chosen]
        self.cluster.wait_placed()
        must_refuse = self.cluster.without_majority(chosen)
        self.cluster.network.split(minority, [number for number in self.cluster.network.nodes if number not in minority])
        refused = self.refused
        if must_refuse:
            # Read leases from before the partition end first.
            time.sleep(0.3)
            self.check_refuses(chosen)
        self.hold()
        if must_refuse:
            self.check_refuses(chosen)
        self.cluster.network.heal()
        return f"{chosen} cut off, refused {self.refused - refused} writes and reads"

    def check_refuses(self, nodes):
        """Checks that these nodes acknowledge no write and answer no consistent read."""

        def answer(node, key):
            self.cluster.probes += 1
            serial = self.cluster.probes
            point = {"id": key, "vector": vector(key, serial), "payload": {"serial": serial}}
            for method, path, body in [
                ("PUT", "points?wait=true&timeout=1", {"points": [point]}),
                ("POST", "points?timeout=1", {"ids": [key]}),
            ]:
                try:
                    result = node.call(method, f"/collections/{COLLECTION}/{path}", body, timeout=10)
                except CallError:
                    result = None
                # `wait_timeout` acknowledges nothing.
                if result is not None and not (isinstance(result, dict) and result["status"] == "wait_timeout"):
                    raise NodeError(f"{node}, which has no majority, answered {method} {path} of {key} with {result}")

        with concurrent.futures.ThreadPoolExecutor(len(REFUSED_IDS)) as pool:
            for node in nodes:
                list(pool.map(lambda key: answer(node, key), REFUSED_IDS))
                self.refused += 2 * len(REFUSED_IDS)

    def one_way(self):
        """Cuts one direction between a node and all others, or one other."""
        node = self.some_node()
        others = [other for other in self.cluster.network.nodes if other != node.number]
        how = self.next_of("cannot send", "cannot receive", "cannot send to one node")
        if how == "cannot send to one node":
            others = [self.random.choice([other.number for other in self.cluster.nodes if other is not node])]
        for other in others:
            self.cluster.network.cut(*((other, node.number) if how == "cannot receive" else (node.number, other)))
        self.hold()
        self.cluster.network.heal()
        return f"{node} {how}"

    def slow_link(self):
        node = self.some_node()
        how = self.cluster.network.slow(node.number, SLOW_KBIT)
        self.hold()
        self.cluster.network.heal()
        return f"{node}: {how}"

    def pause(self):
        """Pauses a leader for longer than an election. It must not give stale answers afterwards."""
        shard = self.some_shard()
        leader = self.cluster.wait_leader(shard)
        leader.pause()
        began = time.monotonic()
        try:
            new = leader if self.cluster.count == 1 else self.cluster.wait_leader(shard, other_than=leader)
            seen_s = time.monotonic() - began
            time.sleep(max(0.0, self.random.uniform(*PAUSE_S) - seen_s))
        finally:
            leader.resume()
        return f"{leader} paused for {time.monotonic() - began:.2f} s, {new} seen leading after {seen_s:.2f} s"

    def clock(self):
        node = self.some_node()
        if not node.has_clock():
            raise NodeError(f"{node} does not use the clocks of clock.c")
        how, by = self.next_of(("wall", WALL_JUMP_S), ("wall", -WALL_JUMP_S), ("monotonic", MONOTONIC_JUMP_S), ("rate", RATE_PPM), ("rate", -RATE_PPM))
        if how == "wall":
            node.clock.set(wall_s=by)
        elif how == "monotonic":
            # As after a machine was suspended, for longer than any read lease.
            node.pause()
            time.sleep(0.5)
            node.clock.set(monotonic_jump_s=by)
            node.resume()
        else:
            node.clock.set(rate_ppm=by)
        self.hold()
        node.clock.set(wall_s=0)
        return f"{node}, {how}, {by:+} {'ppm' if how == 'rate' else 's'}"

    # Changes of nodes and replicas

    def membership(self):
        return self.next_of(self.move, self.replicate, self.add_and_remove)()

    def placement(self):
        """A shard, the peers with a replica of it, and those without."""
        self.cluster.wait_placed()
        held = self.cluster.peers_by_shard()
        every = {self.cluster.peer_id(node) for node in self.cluster.nodes}
        open_shards = [shard for shard, peers in held.items() if every - peers]
        if not open_shards:
            raise NodeError("every node has all shards: start more nodes than replicas")
        shard = self.random.choice(open_shards)
        return shard, sorted(held[shard] & every), sorted(every - held[shard])

    def change(self, what, body):
        self.cluster.wait_leader().call("POST", f"/collections/{COLLECTION}/cluster?timeout=60", {what: body}, timeout=70)

    def is_held(self, shard, peer):
        return peer in self.cluster.peers_by_shard()[shard]

    def move(self):
        shard, holding, free = self.placement()
        source, target = self.random.choice(holding), self.random.choice(free)
        self.change("move_shard", {"shard_id": shard, "from_peer_id": source, "to_peer_id": target})
        done = f"shard {shard} moved from {source} to {target}"
        self.cluster.wait_until(done, lambda: self.is_held(shard, target) and not self.is_held(shard, source))
        return done

    def replicate(self):
        shard, holding, free = self.placement()
        source, target = self.random.choice(holding), self.random.choice(free)
        self.change("replicate_shard", {"shard_id": shard, "from_peer_id": source, "to_peer_id": target})
        self.cluster.wait_until(f"shard {shard} on {target} too", lambda: self.is_held(shard, target))
        leaving = self.random.choice(holding)
        self.change("drop_replica", {"shard_id": shard, "peer_id": leaving})
        self.cluster.wait_until(f"shard {shard} removed from {leaving}", lambda: not self.is_held(shard, leaving))
        return f"shard {shard} replicated to {target}, dropped on {leaving}"

    def add_and_remove(self):
        spare = self.cluster.spare
        self.cluster.start([spare])
        peer = self.cluster.peer_id(spare)
        shard = self.some_shard()
        source = self.random.choice(sorted(self.cluster.peers_by_shard()[shard] - {peer}))
        if not self.is_held(shard, peer):
            self.change("move_shard", {"shard_id": shard, "from_peer_id": source, "to_peer_id": peer})
        self.cluster.wait_until(f"shard {shard} on the new node", lambda: self.is_held(shard, peer))
        self.workload.hosts = [*self.cluster.hosts, spare.host]
        self.hold()
        self.workload.hosts = self.cluster.hosts
        self.remove_peer(peer)
        spare.kill()
        spare.wipe()
        self.cluster.wait_placed()
        return f"{spare} added as {peer}, given shard {shard}, removed"

    def reshard(self):
        """Doubles or halves the number of shards: without another fault, while a leader is killed, paused or isolated, or
        after an aborted attempt."""
        return self.split(self.next_of("undisturbed", "a leader killed", "a leader paused", "a leader isolated", "aborted first"))

    def split(self, how="undisturbed"):
        before = self.cluster.shard_count
        after = before * 2 if before <= 2 else before // 2
        began = time.monotonic()
        self.change("start_resharding", {"shard_number": after})
        if how == "aborted first":
            self.hold((0.0, 0.5))
            try:
                self.change("abort_resharding", {})
            except CallError as error:
                # It had already finished.
                if error.status != 400:
                    raise
            if self.cluster.resharding() is not None:
                raise NodeError("resharding continues after it was aborted")
            if len(self.cluster.shard_numbers()) == before:
                self.change("start_resharding", {"shard_number": after})
        victim = None
        if how.startswith("a leader"):
            victim = self.cluster.wait_leader(self.some_shard())
            self.hold((0.0, 0.15))
        if how == "a leader killed":
            victim.kill()
        elif how == "a leader paused":
            victim.pause()
            self.hold(PAUSE_S)
            victim.resume()
        elif how == "a leader isolated":
            self.cluster.network.split([victim.number], [number for number in self.cluster.network.nodes if number != victim.number])
            self.hold()
            self.cluster.network.heal()
        self.cluster.wait_until(f"{after} shards", lambda: self.cluster.resharding() is None)
        seconds = time.monotonic() - began
        if how == "a leader killed":
            self.cluster.start([victim])
        self.cluster.shard_count = after
        self.cluster.wait_until(f"all nodes report {after} shards", lambda: len(self.cluster.shard_numbers()) == after)
        return f"{before} shards became {after} in {seconds:.2f} s, {how}{f': {victim}' if victim else ''}"

    def remove_peer(self, peer):
        """Removes a peer. Retries, because its replicas may have to be moved first."""

        def is_removed():
            try:
                self.cluster.wait_leader().call("DELETE", f"/cluster/peer/{peer}?force=true", timeout=30)
            except CallError as error:
                if error.status not in (None, 404, 429, 500, 503):
                    raise
            return peer not in self.cluster.peers()

        self.cluster.wait_until(f"{peer} removed", is_removed)

    def replace(self):
        """A node loses its data, and a new one starts with the same address."""
        victim = self.some_node()
        lost = self.cluster.peer_id(victim)
        began = time.monotonic()
        victim.kill()
        victim.wipe()
        self.workload.hosts = [host for host in self.cluster.hosts if host != victim.host]
        self.cluster.start([victim])
        new = self.cluster.peer_id(victim)
        if new == lost:
            raise NodeError(f"{victim} has lost its data and still has the peer id {lost}")
        self.remove_peer(lost)
        self.cluster.wait_placed()
        self.workload.hosts = self.cluster.hosts
        return f"{victim} wiped: {lost} replaced by {new}, all replicas there after {time.monotonic() - began:.2f} s"

    def damage(self):
        """Damages the data of a node while it is down. It must become healthy by itself, with a new peer id, because it may
        have lost a vote. It is only started again whenever it exits."""
        how = self.next_of("a byte of the log", "the end of the log", "the log's manifest", "the points", "a byte of the points", "the log, while isolated")
        self.cluster.wait_placed()
        held = self.cluster.peers_by_shard()
        victim = self.some_node()
        if how == "a byte of the points":
            # Of a value that is not read at the start. On a node with all shards if there is one.
            shards = self.cluster.shards()
            victim = max(self.cluster.nodes, key=lambda node: (len(shards[node][1]), self.random.random()))
            self.write_ballast(victim)
        lost = self.cluster.peer_id(victim)
        self.workload.hosts = [host for host in self.cluster.hosts if host != victim.host]
        # A clean stop writes the points to tables.
        victim.terminate() if "points" in how else victim.kill()
        if how == "the log's manifest":
            victim.files("raftdb", "MANIFEST-*")[-1].unlink()
        elif how == "the end of the log":
            file = victim.files("raftdb", "*.log")[-1]
            os.truncate(file, file.stat().st_size * 3 // 4)
        elif how == "a byte of the points":
            flip(max(victim.files("kvdb", "*.sst"), key=lambda file: file.stat().st_size), [1 / 2])
        elif how == "the points":
            for file in victim.files("kvdb", "*.sst"):
                flip(file, [at / 10 for at in range(10)])
        else:
            flip(victim.files("raftdb", "*.log")[-1], [1 / 2])
        if how == "the log, while isolated":
            self.check_data_is_kept(victim)
        outcome = self.wait_replaced(victim, lost)
        replicas = sum(lost in peers for peers in held.values())
        return f"{victim} ({lost}) with {replicas} replicas; damaged: {how}; {outcome}"

    def wait_replaced(self, victim, lost):
        """Starts a damaged node until it has become a new one, and waits for its replicas."""
        began = time.monotonic()
        ends = self.start_until_ready(victim, lost)
        ready_s = time.monotonic() - began
        self.cluster.wait_placed()
        replicas_s = time.monotonic() - began
        self.cluster.wait_until(f"{victim} has deleted the damaged data", lambda: not victim.set_aside())
        self.workload.hosts = self.cluster.hosts
        self.cluster.wait_until(f"{lost} removed", lambda: lost not in self.cluster.peers())
        ready = f"ready as {self.cluster.peer_id(victim)} after {ready_s:.2f} s"
        return f"exited {ends} times, {ready}, all replicas there after {replicas_s:.2f} s"

    def bit_rot(self):
        """Changes a byte of what a running node has stored. Scrubbing must find it, unless nothing needs that byte: then the
        next start and all reads succeed. A node of a cluster becomes healthy by itself. Alone it goes on without damaged points, and
        gets other bytes back."""
        self.cluster.wait_placed()
        victim, is_alone = self.some_node(), self.cluster.count == 1
        if not list(victim.data.glob(STORED["snapshot"])):
            if FILLER_IDS[0] not in self.cluster.ballast:
                self.write_filler(victim, FILLER_IDS)
            for _ in range(PURGING_COUNT if is_alone else 1):
                self.write_ballast(victim)
            victim.call("POST", f"/collections/{COLLECTION}/snapshots", timeout=60)
            # A clean stop writes the points to tables.
            victim.terminate()
            self.cluster.start([victim])
        peer = None if is_alone else self.cluster.peer_id(victim)
        seen = len(victim.log_text())
        if not self.has_changed_vector and (is_alone or self.cluster.shards()[victim][1]):
            self.cluster.wait_until(f"{victim} reads vectors from its tables", lambda: self.reads_tables(victim))
        what, changed = self.change_stored_byte(victim)
        # The search may fail, but must not use a damaged vector.
        with contextlib.suppress(CallError):
            self.search_filler(victim)
        told = lambda: victim.log_text()[seen:]  # noqa: E731
        # The first pass may have begun before.
        self.cluster.wait_until(f"{victim} has read everything", lambda: not victim.is_alive() or told().count(SCRUBBED) > 1)
        found = [line for line in told().splitlines() if "damaged" in line]
        is_left = not victim.is_alive() or any(not REPAIRED.search(line) for line in found)
        description = f"{victim}, {what}: byte {changed.at} of {changed.path.name}"
        if is_left and not is_alone and what != "snapshot":
            return f"{description} found, {self.wait_replaced(victim, peer)}"
        if is_left and is_alone and what in ("point table", "wide vector") and changed.at < changed.size - TABLE_END_BYTES:
            return f"{description} found, {self.restart_damaged(victim)}"
        if is_left:
            changed.undo()
        if victim.is_alive():
            stop = victim.kill if is_left else self.random.choice([victim.kill, victim.terminate])
            stop()
        self.cluster.start([victim])
        failures = []
        read_replica(victim.host, failures)
        if failures or not is_alone and self.cluster.peer_id(victim) != peer:
            raise NodeError(f"{description} was damaged, but not found: {failures}")
        return f"{description} {'found' if found or is_left else 'not needed'}"

    def search_filler(self, node: Node) -> None:
        """Makes the node read all wide vectors, and checks their scores."""
        body = {"query": [1] * WIDE_DIM, "using": "wide", "limit": len(FILLER_IDS)}
        hits = node.call("POST", f"/collections/{COLLECTION}/points/query?consistency=1", body, timeout=60)["points"]
        if wrong := [hit for hit in hits if hit["score"] != sum(wide_vector(hit["id"]))]:
            raise NodeError(f"{node} returns {len(wrong)} wrong scores, such as {wrong[:3]}")

    def reads_tables(self, node: Node) -> bool:
        """Returns whether searches read vectors from the files, without RocksDB and its checksums."""
        self.search_filler(node)
        with urllib.request.urlopen(f"http://{node.host}:{HTTP_PORT}/metrics", timeout=60) as page:
            return bool(re.search(rb'quiver_vector_reads_total{source="(page_cache|disk)"} [1-9]', page.read()))

    def restart_damaged(self, victim: Node) -> str:
        """Restarts a node that is alone and has damaged points. It must go on with all others, and name those that it has lost. Once
        these are mended, another start must leave nothing damaged."""
        marker = victim.data / "storage/kvdb/damaged"
        self.cluster.wait_until(f"{victim} has marked the damage", lambda: marker.exists() or not victim.is_alive())
        victim.kill()
        seen = len(victim.log_text())
        self.cluster.start([victim])
        self.cluster.recover()
        lost = self.mend_lost(victim)
        named = {int(id) for ids in LOST.findall(victim.log_text()[seen:]) for id in re.findall(r"\d+", ids)}
        if not lost <= named:
            raise NodeError(f"{victim} does not name {sorted(lost - named)[:5]} of {len(lost)} lost points in its log")
        victim.terminate()
        self.cluster.start([victim])
        if marker.exists():
            raise NodeError(f"{victim} still has damaged tables:\n{victim.log_tail()}")
        return f"not mended before the restart, {len(lost)} points lost"

    def mend_lost(self, node: Node) -> set[int]:
        """Writes the points again that the node says are lost, or deletes them. Returns their ids. The others must be as they were
        written: those of the clients are read for the history, which tells."""
        operator = Client(OPERATOR, self.workload)
        lost: set[int] = set()

        def attempt(kind: str, key: int, with_version: bool = False) -> str:
            op = operator.attempt(node.host, kind, key, with_version)
            self.workload.repairs.append(op)
            if op.outcome != OK and f"point {key} is lost" not in op.note:
                raise NodeError(f"{node}: a {kind} of {key} failed, and the point is not called lost: {op.note}")
            return op.outcome

        for key in self.workload.keys:
            # A read with versions takes another path. If it calls a lost point absent, the history is not linearizable.
            attempt(READ, key, with_version=True)
            if attempt(READ, key) != OK:
                lost.add(key)
                attempt(self.random.choice((WRITE, DELETE)), key)
        operator.connections.close()
        failures: list[str] = []
        content = read_replica(node.host, failures)
        wrong = {id for id, serial in self.cluster.ballast.items() if content.get(id) != serial}
        for id in wrong:
            try:
                found = node.call("POST", f"/collections/{COLLECTION}/points", {"ids": [id], "with_payload": ["serial"]})
                failures.append(f"{node} has {found} as point {id}, and does not call it lost")
            except CallError as error:
                if f"point {id} is lost" not in str(error):
                    raise
        if failures:
            raise NodeError("; ".join(failures[:5]))
        if BALLAST_ID in wrong:
            self.write_ballast(node)
        self.write_filler(node, wrong - {BALLAST_ID})
        return lost | wrong

    def write_filler(self, node: Node, ids: Iterable[int]) -> None:
        self.ballast_serial += 1
        serial = self.ballast_serial
        points = [{"id": id, "vector": {"": vector(id, serial), "wide": wide_vector(id)}, "payload": {"serial": serial}} for id in ids]
        if points:
            node.call("PUT", f"/collections/{COLLECTION}/points?wait=true", {"points": points}, timeout=60)
            self.cluster.ballast |= {point["id"]: serial for point in points}

    def change_stored_byte(self, victim):
        """Changes a random byte. Returns what it belongs to, too."""
        while True:
            # Even the shortest run has this kind.
            what = self.next_of(*STORED) if self.has_changed_vector else "wide vector"
            self.has_changed_vector = True
            # Files may be deleted meanwhile.
            with contextlib.suppress(FileNotFoundError):
                if what == "mapped vectors":
                    path = pathlib.Path(f"/proc/{victim.process.pid}/mem")
                    places = mapped_bytes(victim.process.pid, victim.data / "storage/index")
                elif what == "wide vector":
                    wanted = [struct.pack(f"<{WIDE_DIM}f", *wide_vector(id)) for id in self.random.sample(FILLER_IDS, 20)]
                    tables = ((file, file.read_bytes()) for file in victim.data.glob(STORED[what]))
                    path, at = next(((file, data.find(one)) for file, data in tables for one in wanted if one in data), (None, 0))
                    places = range(at, at + 4 * WIDE_DIM) if path else []
                else:
                    files = [file for file in victim.data.glob(STORED[what]) if file.stat().st_size]
                    path = self.random.choice(files) if files else None
                    places = range(path.stat().st_size if path else 0)
                if places:
                    return what, ChangedByte(path, self.random.choice(places))

    def check_data_is_kept(self, victim):
        """Checks that an isolated node keeps its damaged data, which may be needed, and that /readyz reports the damage."""
        self.cluster.network.isolate(victim.number)
        victim.spawn()
        self.cluster.wait_until(f"{victim} reports the damage", lambda: "damaged" in victim.readiness(), 20)
        time.sleep(KEPT_S)
        if not victim.is_alive() or victim.set_aside() or not victim.files("raftdb", "*.log"):
            raise NodeError(f"{victim} did not keep its data while it was isolated:\n{victim.log_tail()}")
        self.cluster.network.heal()

    def start_until_ready(self, victim, lost):
        """Starts the node whenever it exits because of damage, until it is ready with another peer id than `lost`. Returns
        the number of exits."""
        ends, until = 0, time.monotonic() + 60
        while True:
            if not victim.is_alive():
                victim.spawn()
            while victim.is_alive() and not victim.is_ready() and time.monotonic() < until:
                time.sleep(0.02)
            with contextlib.suppress(CallError):
                if victim.is_ready() and self.cluster.peer_id(victim) != lost:
                    return ends
                # Reads find damage that the start does not.
                read_replica(victim.host, [])
            while victim.is_alive() and victim.is_ready() and time.monotonic() < until:
                time.sleep(0.02)
            if not victim.is_alive():
                ends += 1
                if victim.process.returncode != EXIT_DAMAGED or ends > DAMAGED_ENDS_MAX:
                    raise NodeError(f"{victim} exited {ends} times, now with {victim.process.returncode}:\n{victim.log_tail()}")
            elif time.monotonic() > until:
                raise NodeError(f"{victim} is not ready with another peer id than {lost}:\n{victim.log_tail()}")

    def catch_up(self):
        """A node is down until the others have purged the log entries that it lacks."""
        while self.cluster.shard_count > 2:
            # So that one node has all shards, and misses the writes whichever shard they go to.
            self.split()
        shards = self.cluster.shards()
        victim = max(self.cluster.nodes, key=lambda node: (len(shards[node][1]), self.random.random()))
        before = victim.log_text().count(SNAPSHOT_INSTALLED)
        victim.kill()
        leader = self.cluster.wait_leader(other_than=victim)
        for _ in range(BALLAST_COUNT):
            self.write_ballast(leader)
        began = time.monotonic()
        self.cluster.start([victim])
        installed = lambda: victim.log_text().count(SNAPSHOT_INSTALLED) > before  # noqa: E731
        self.cluster.wait_until(f"{victim} has installed a snapshot", installed)
        return f"{victim} missed {BALLAST_COUNT * BALLAST_BYTES >> 20} MiB, has installed a snapshot {time.monotonic() - began:.2f} s after exec"

    def write_ballast(self, node):
        # A single id, so that the log of one shard grows, not the data.
        self.ballast_serial += 1
        fill = base64.b64encode(os.urandom(BALLAST_BYTES * 3 // 4)).decode()
        payload = {"serial": self.ballast_serial, "fill": fill}
        point = {"id": BALLAST_ID, "vector": vector(BALLAST_ID, self.ballast_serial), "payload": payload}
        until = time.monotonic() + LEADER_S
        while True:
            try:
                node.call("PUT", f"/collections/{COLLECTION}/points?wait=true", {"points": [point]}, timeout=60)
                break
            except CallError as error:
                # Nothing was written: the shard has no leader at the moment.
                if error.status not in (429, 503) or time.monotonic() > until:
                    raise
            time.sleep(0.1)
        self.cluster.ballast[BALLAST_ID] = self.ballast_serial

    # Faults of machines

    def power_one(self):
        return self.cut_power([self.some_node()])

    def power_all(self):
        return self.cut_power(list(self.cluster.nodes))

    def cut_power(self, nodes):
        # Processes are stopped first: the kernel may report success for a sync that the cut interrupts, and the process must not
        # acknowledge it.
        for node in nodes:
            node.freeze()
        for node in nodes:
            node.disk.cut_power()
        for node in nodes:
            node.process.kill()
        for node in nodes:
            node.kill()
            node.disk.unmount()
            node.disk.mount()
        self.hold((0, 2.0) if len(nodes) < self.cluster.count else (0, 0.2))
        began = time.monotonic()
        self.cluster.start(nodes)
        return f"power of {nodes} cut, ready {time.monotonic() - began:.2f} s after exec"


class ChangedByte:
    """A byte of a file that is changed until `undo`."""

    def __init__(self, path, at):
        self.path, self.at = path, at
        with open(path, "r+b", buffering=0) as file:
            self.inode, self.size = os.fstat(file.fileno()).st_ino, os.fstat(file.fileno()).st_size
            self.changed = self.change(file)

    def change(self, file):
        """Returns the new value."""
        file.seek(self.at)
        byte = file.read(1)[0] ^ 0x10
        file.seek(self.at)
        file.write(bytes([byte]))
        return byte

    def undo(self):
        """Does nothing if the node has replaced the file or the byte."""
        with contextlib.suppress(FileNotFoundError), open(self.path, "r+b", buffering=0) as file:
            file.seek(self.at)
            if os.fstat(file.fileno()).st_ino == self.inode and file.read(1) == bytes([self.changed]):
                self.change(file)


def flip(path, places):
    """Changes a byte at each of `places`, given as fractions of the file's length."""
    for place in places:
        ChangedByte(path, int(place * path.stat().st_size))


def mapped_bytes(pid, folder):
    """The addresses of bytes that are not zero in files below `folder` that the process has mapped to write to."""
    places = []
    with open(f"/proc/{pid}/maps") as maps, open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        for line in maps:
            if " rw" in line and str(folder) in line:
                start, end = (int(address, 16) for address in line.split()[0].split("-"))
                memory.seek(start)
                places += [start + at for at, byte in enumerate(memory.read(end - start)) if byte]
    return places
