"""An endpoint with any number of embedding models. A vector is a hash of the model's name and the text, so it shows what was embedded."""

import contextlib
import http.server
import json
import random
import threading

import numpy as np

SIZES = {"old": 6}


def embed(model, text):
    rng = random.Random(f"{model} {text}")
    vector = np.array([rng.gauss(0, 1) for _ in range(SIZES.get(model, 8))])
    return (vector / np.linalg.norm(vector)).tolist()


class Endpoint(http.server.ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        #: The path, the headers and the body of each request.
        self.requests = []
        #: Gets the body of each request first. It may return a status and a body to respond with.
        self.hook = None

    def models(self, *names, **settings):
        return [{"name": name, "url": f"{self.url}/v1"} | settings for name in names]

    def take_texts(self, model):
        """Returns what a model has embedded since the last call."""
        taken, self.requests = self.requests, []
        return [text for _, _, body in taken if body.get("model") == model for text in body["input"] if text.split()[-1] != "a"]


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.requests.append((self.path, self.headers, body))
        data = [{"index": at, "embedding": embed(body["model"], text)} for at, text in enumerate(body.get("input", []))]
        status, answer = (self.server.hook and self.server.hook(body)) or (200, {"data": data})
        content = (answer if isinstance(answer, str) else json.dumps(answer)).encode()
        with contextlib.suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def served():
    with Endpoint() as endpoint:
        threading.Thread(target=endpoint.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield endpoint
        finally:
            endpoint.shutdown()
