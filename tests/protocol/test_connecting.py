"""docs/protocol.md, "Connecting"."""

import json

import grpc
import pytest
from qdrant_client import grpc as pb
from qdrant_client.common.version_check import is_compatible
from wire import Rest

#: What the official clients send as `User-Agent`. All of them compare versions by the same rule.
AGENTS = ["python-client/{} python/3.11.2", "qdrant-js/{}", "rust-client/{} rust/1.90.0"]


def versions(server, agent):
    """The version that this client is told over REST, and over gRPC."""
    rest = Rest(server)
    rest.headers = {"User-Agent": agent}
    _, headers, raw = rest.send("GET", "/")
    assert "user-agent" in ",".join(headers.get_all("vary"))
    with grpc.insecure_channel(f"127.0.0.1:{server.grpc_port}", [("grpc.primary_user_agent", agent)]) as channel:
        return json.loads(raw)["version"], pb.QdrantStub(channel).HealthCheck(pb.HealthCheckRequest()).version


@pytest.mark.parametrize("agent", AGENTS)
@pytest.mark.parametrize("client", ["1.18.0", "1.19.1", "1.20.0", "1.21.0"])
def test_every_supported_client_accepts_the_version(server, agent, client):
    assert all(is_compatible(client, version) for version in versions(server, agent.format(client)))


@pytest.mark.parametrize(
    "agent, version",
    [
        ("curl/8.5.0", "1.19.0"),
        ("Wget/1.21.3", "1.19.0"),
        ("python-client/1.x", "1.19.0"),
        ("python-client/1.99999999999999999999.0", "1.19.0"),
        ("python-client/1.30.0", "1.21.0"),
    ],
)
def test_no_caller_is_told_a_version_that_is_not_supported(server, agent, version):
    assert versions(server, agent) == (version, version)
