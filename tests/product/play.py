"""Runs one episode on new nodes."""

import concurrent.futures
import dataclasses
import datetime
import re
import time
import traceback

import pytest
import races
from checks import assert_nothing_healed
from model import FORBIDDEN, REFUSED, Inapplicable, Model
from rest_calls import Refused
from stage import Stage
from step import parse

# A server ends with the thread that started it, so these threads live as long as the process.
pool = concurrent.futures.ThreadPoolExecutor(3)


@dataclasses.dataclass
class Failure:
    #: The turns up to the one that failed.
    turns: list
    message: str
    #: The contents of the logs, by file name.
    logs: dict

    @property
    def signature(self):
        """Is equal for failures that probably have the same cause."""
        kinds = "+".join(sorted(step["do"] for step in self.turns[-1])) if self.turns else "start"
        return f"{kinds}: {re.sub(r'[0-9]+|blue|green|red(?=`)', '_', self.message.splitlines()[0])[:100]}"


def explains_shard_count(rival, step, error):
    """Returns whether `quiver cluster split` has failed because it found the number of shards that a copy in place has set."""
    is_in_place = rival.do == "copy" and rival.name == rival.to == getattr(step, "name", None)
    return is_in_place and f"the number of shards is {rival.settings.get('shard_number')} instead of" in str(error)


def take(step, rivals, client, stage, model, errors):
    """Runs a step, and returns its result in the terms of the model."""
    time.sleep(getattr(step, "delay_ms", 0) / 1000)
    try:
        return step.run(client, stage, model)
    except Refused as error:
        errors.append(f"  {step.do} got {error}")
        is_refusal = error.status in (400, 404, 409)
        if error.status == 403:
            return FORBIDDEN
        # A step that a fault has met, or that is refused because its own first attempt succeeded, has an unknown outcome.
        if step.role and (client.has_repeated and is_refusal or not client.is_patient and error.status != 408):
            return races.UNKNOWN
        if "was aborted" in str(error) and any(rival.aborts_others for rival in rivals):
            return races.UNKNOWN
        # The resharding then counts as complete, so the model requires that the copy came after it.
        if any(explains_shard_count(rival, step, error) for rival in rivals):
            return None
        if is_refusal:
            return REFUSED
        raise


def play_turn(stage, model, steps, errors):
    if not all(step.tolerates_outage for step in steps):
        stage.heal()
    for step in steps:
        step.prepare(stage, model)
    clients = {step: stage.client(step.node, step.via, step.token) for step in steps}
    for client in clients.values():
        client.is_patient = not any(step.role == "fault" for step in steps)
    running = {step: pool.submit(take, step, set(steps) - {step}, client, stage, model, errors) for step, client in clients.items()}
    concurrent.futures.wait(running.values())
    assert all(node.is_alive() for node in stage.running()), "a node has exited"
    return races.observe(stage, races.possible_models(model, {step: one.result() for step, one in running.items()}))


def play(nodes, turns, counts):
    """Returns a `Failure` or None, and adds the kinds of the steps that ran to `counts`."""
    stage, model, played, journal, errors = Stage(), Model(nodes), [], [], []
    try:
        stage.open(nodes)
        for turn in turns:
            steps = [parse(step) for step in turn]
            try:
                races.predict(model, steps)
            except Inapplicable:
                continue
            played.append(turn)
            counts.update([step.do for step in steps] + ["race"] * (len(steps) > 1))
            journal += [*errors, f"{datetime.datetime.now(datetime.UTC):%T.%f} {turn}"]
            errors = []
            model = play_turn(stage, model, steps, errors)
            # The next turn may restart a node, which resets its counters.
            assert_nothing_healed(node for node in stage.nodes if node.is_alive())
        assert not any("panicked" in log for log in stage.logs()), "a node has panicked"
        # A node may have been stopped before its counter was read.
        assert not any("searches could not reach some points" in log for log in stage.logs()), "a node has logged that it healed an index"
        return None
    except (Exception, pytest.fail.Exception) as error:
        logs = {f"node-{number}.log": log for number, log in enumerate(stage.logs())}
        logs["steps.log"] = "\n".join([*journal, *errors, traceback.format_exc()])
        failure = Failure(played, "\n".join([str(error) or repr(error), *errors]), logs)
    finally:
        stage.close()
    # Another process can take a port while its node is down.
    return play(nodes, turns, counts) if any("Address already in use" in log for log in logs.values()) else failure
