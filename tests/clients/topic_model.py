"""An embedding model behind a local endpoint. It knows a few topics, so tests of search by meaning need no download."""

import contextlib
import http.server
import json
import threading
from collections.abc import Iterator
from typing import Any

TOPICS = [("violin", "music"), ("potato", "vegetable"), ("kettle", "appliance")]


def embed(text: str) -> list[float]:
    """The last component depends on the length, so that equal vectors show that equal texts were embedded."""
    return [*(float(any(word in text.lower() for word in topic)) for topic in TOPICS), 0.1 + len(text) / 1000]


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        texts = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["input"]
        body = json.dumps({"data": [{"index": at, "embedding": embed(text)} for at, text in enumerate(texts)]}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        pass


@contextlib.contextmanager
def served() -> Iterator[dict[str, str]]:
    """Yields the model's entry for `inference.models`."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=[0.05])
        thread.start()
        try:
            yield {"name": "topics", "url": f"http://127.0.0.1:{server.server_port}"}
        finally:
            server.shutdown()
            thread.join()
