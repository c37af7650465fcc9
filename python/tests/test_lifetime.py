"""A server runs for exactly as long as it has clients, whichever process is forked or killed."""

import asyncio
import itertools
import multiprocessing
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time

import pytest
from qdrant_client import models

import quiver
from processes import log, serving, state, wait_until

FORK = multiprocessing.get_context("fork")


def fork(function, *arguments):
    process = FORK.Process(target=function, args=arguments, daemon=True)
    process.start()
    return process


def kill(process):
    process.kill()
    process.join()
    assert process.exitcode == -signal.SIGKILL, "it had already failed"


def create(path):
    client = quiver.connect(path)
    client.create_collection("c", models.VectorParams(size=1, distance="Dot"))
    return client


def write(client, point):
    client.upsert("c", [models.PointStruct(id=point, vector=[1.0])])


def test_sixteen_writers_are_killed_at_random(tmp_path):
    data, acknowledged = tmp_path / "data", tmp_path / "acknowledged"
    acknowledged.touch()
    create(data).close()

    def writer():
        client = quiver.connect(data)
        with acknowledged.open("a", buffering=1) as file:
            for point in itertools.count(os.getpid() << 32):
                write(client, point)
                file.write(f"{point}\n")

    for _ in range(int(os.environ.get("TEST_ROUNDS", 2))):
        writers = [fork(writer) for _ in range(16)]
        goal, deadline = len(acknowledged.read_text().split()) + 100, time.monotonic() + 60
        # The first ones are killed while the server starts.
        while len(acknowledged.read_text().split()) < goal:
            assert time.monotonic() < deadline
            time.sleep(random.uniform(0, 0.2))
            kill(writers.pop(random.randrange(16)))
            writers.append(fork(writer))
        for process in writers:
            kill(process)
        # The next ones may arrive while it stops.
        time.sleep(random.uniform(0, 0.2))
    wait_until(lambda: not serving(data))
    assert log(data).endswith("stopped\n")
    points = [int(line) for line in acknowledged.read_text().split()]
    assert len(quiver.connect(data).retrieve("c", points)) == len(points)
    print(f"{len(points)} writes of {len({point >> 32 for point in points})} processes, {log(data).count(' ready ')} starts")


def test_the_last_close_waits_for_a_clean_stop(tmp_path):
    first, second = create(tmp_path), quiver.connect(tmp_path)
    first.close()
    write(second, 1)
    second.close()
    assert log(tmp_path).endswith("stopped\n") and log(tmp_path).count(" ready ") == 1


def test_forks_use_an_inherited_client_after_the_parent_closed_it(tmp_path):
    client, closed = create(tmp_path), FORK.Event()

    def child(first):
        closed.wait()
        for point in range(first, first + 10):
            write(client, point)
            assert client.retrieve("c", [point])[0].id == point

    children = [fork(child, first) for first in (0, 10, 20)]
    client.close()
    closed.set()
    for process in children:
        process.join()
        assert process.exitcode == 0
    wait_until(lambda: not serving(tmp_path))


def test_a_program_survives_ctrl_c_and_ends_quietly(tmp_path):
    program = """
import os, signal, time, quiver
client = quiver.connect(".")
try:
    os.killpg(0, signal.SIGINT)
    time.sleep(60)
except KeyboardInterrupt:
    time.sleep(0.2)
    print(client.get_collections().collections)
"""
    program = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)" + program
    done = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, start_new_session=True, capture_output=True, text=True)
    assert (done.stdout, done.stderr) == ("[]\n", "")
    assert log(tmp_path).endswith("stopped\n")


def test_a_temporary_database_is_removed_after_a_kill(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    process = fork(lambda: (quiver.connect(), time.sleep(60)))
    wait_until(lambda: list(tmp_path.glob("*/.connect/server.json")))
    kill(process)
    wait_until(lambda: not serving(tmp_path) and not list(tmp_path.iterdir()))


def test_a_killed_server_comes_back_for_its_clients(tmp_path):
    client = create(tmp_path)
    write(client, 1)
    os.kill(state(tmp_path)["pid"], signal.SIGKILL)
    wait_until(lambda: log(tmp_path).count(" ready ") == 2)
    assert client.count("c").count == 1


@pytest.mark.parametrize("process, how", [("supervisor_pid", signal.SIGKILL), ("pid", signal.SIGTERM)])
def test_a_stopped_server_is_replaced_by_the_next_connect(tmp_path, process, how):
    client = create(tmp_path)
    write(client, 1)
    os.kill(state(tmp_path)[process], how)
    wait_until(lambda: not serving(tmp_path))
    assert quiver.connect(tmp_path).count("c").count == 1


def test_a_directory_is_deleted_and_opened_again(tmp_path):
    old = quiver.connect(tmp_path)
    shutil.rmtree(tmp_path)
    new = create(tmp_path)
    wait_until(lambda: len(serving(tmp_path)) == 2)
    old.close()
    write(new, 1)
    assert quiver.connect(tmp_path).count("c").count == 1


def test_a_block_closes_its_client(tmp_path):
    async def use():
        async with await quiver.connect_async(tmp_path) as client:
            assert await client.collection_exists("c")
        assert log(tmp_path).endswith("stopped\n")

    with pytest.raises(ZeroDivisionError), quiver.connect(tmp_path) as client:
        client.create_collection("c", {})
        raise ZeroDivisionError
    assert log(tmp_path).endswith("stopped\n")
    asyncio.run(use())
