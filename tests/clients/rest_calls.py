"""Requests with members that the official clients do not send."""

import json
import time
from collections.abc import Callable
from typing import Any

from quiver_server import Server

WAIT_S = 60


class Refused(Exception):
    """An error answer."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"{status}: {text}")
        self.status = status


def call(server: Server, method: str, path: str, body: object = None) -> Any:
    """The `result` of a request."""
    connection = server.connect()
    connection.timeout = WAIT_S
    try:
        connection.request(method, path, None if body is None else json.dumps(body), {"Content-Type": "application/json"} | server.headers)
        response = connection.getresponse()
        text = response.read().decode()
    finally:
        connection.close()
    if response.status != 200:
        # A server that is still starting responds in plain text.
        raise Refused(response.status, json.loads(text)["status"]["error"] if text.startswith("{") else text)
    return json.loads(text)["result"]


def wait_until(condition: Callable[[], object]) -> None:
    until = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < until, f"not within {WAIT_S} s"
        time.sleep(0.05)
