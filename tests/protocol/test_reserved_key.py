"""The server's JSON library gives one object key a meaning, so no request may have it."""

import json

import pytest
from wire import Contains, bad_input

KEY = "$serde_json::private::RawValue"
REFUSAL = f"the key `{KEY}` is reserved"
REQUESTS = [
    ("upsert", {"points": [{"id": 1, "vector": [1, 0], "payload": {"a": [{"z": 1, KEY: "x"}]}}]}),
    ("set_payload", {"points": [1], "payload": {"a": {KEY: "[1, 2]"}}}),
    ("set_payload", {"points": [1], "payload": {}, "key": f'"{KEY}"'}),
    ("set_payload", {"points": [1], "payload": {}, "key": f'a."{KEY}"'}),
    ("query", {"prefetch": {"query": [1, 0]}, "query": {"formula": 1, "defaults": {"a": {KEY: "1"}}}}),
    ("patch", {"metadata": {"a": {KEY: "1"}}}),
    ("patch", {"strict_mode_config": {"multivector_config": {KEY: {"max_vectors": 2}}}}),
    ("patch", {"strict_mode_config": {"sparse_config": {KEY: {"max_length": 2}}}}),
]


@pytest.mark.parametrize(("method", "body"), REQUESTS)
def test_it_is_refused_as_a_key_but_not_as_a_text(wire, make, method, body):
    name, payload = make(), {"$a": KEY, f"{KEY}s": json.dumps({KEY: 1})}
    wire.upsert(name, {"points": [{"id": 1, "vector": [1, 0], "payload": payload}]})
    with wire.refuses(bad_input(Contains(REFUSAL))):
        getattr(wire, method)(name, body)
    assert wire.payload(name, 1) == payload


@pytest.mark.parametrize("spelling", [KEY.replace("R", r"\u0052"), "".join(f"\\u{ord(letter):04X}" for letter in KEY)])
def test_escapes_and_spaces_do_not_hide_it(rest, make, spelling):
    body = json.dumps({"points": [], "payload": {"a": {KEY: "1"}}}, separators=(",", " \n:")).replace(KEY, spelling)
    for path in [f"/collections/{make()}/points/payload", "/mcp"]:
        status, _, response = rest.send("POST", path, body.encode())
        assert status == 400
        assert REFUSAL in response.decode()
