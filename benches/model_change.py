"""Changes the model of a three-node cluster under searches and edits, kills the command and a node, and compares with a fresh import.

It also compares the cost of an undisturbed change with that of the embedding alone.

    scripts/bench model_change --judged DIRECTORY

The directory has documents.jsonl and queries.jsonl, as for the benchmark `relevance`.
"""

import collections
import concurrent.futures
import itertools
import json
import pathlib
import random
import resource
import subprocess
import tempfile
import threading
import time
from typing import Any

import numpy as np
from harness import cli, usage
from harness.report import show
from harness.servers import Node, RequestError, cluster, cpu_seconds, wait_until, wait_until_idle

OLD, NEW = "sentence-transformers/all-MiniLM-L6-v2", "intfloat/e5-small-v2"
SETTINGS = {"INFERENCE__MODELS": f"{OLD},{NEW}"}
Document = dict[str, Any]


def command(node: Node, *arguments: object) -> list[str]:
    return [*map(str, [node.binary, *arguments]), "--url", node.url]


def import_documents(node: Node, collection: str, documents: list[Document], model: str) -> None:
    with tempfile.NamedTemporaryFile("w", suffix=".jsonl") as file:
        file.writelines(json.dumps(document) + "\n" for document in documents)
        file.flush()
        subprocess.run(command(node, "import", collection, file.name, "--id", "id", "--name", "d.jsonl", "--model", model), check=True)


def cost(documents: list[Document]) -> None:
    """The model's threads do nothing but embed, so their CPU time is that of the embedding alone, at the same speed of the machine."""
    with Node(settings=SETTINGS) as node:
        import_documents(node, "c", documents, OLD)
        wait_until_idle(node)

        def spent() -> np.ndarray:
            of_command = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
            inputs = node.metric("quiver_inference_inputs_total")
            return np.array([cpu_seconds(node) + of_command, usage.thread_seconds(node.pid, "infer-"), inputs, time.monotonic()])

        before = spent()
        subprocess.run(command(node, "embed", "c", "--model", NEW), check=True)
        seconds = time.monotonic() - before[-1]
        wait_until_idle(node)
        total, of_model, inputs, _ = spent() - before
    show({"CPU time of the server and the command, s": total, "Of the model's threads, s": of_model, "Ratio": total / of_model})
    show({"Embedded texts per document": inputs / len(documents), "Elapsed time, s": seconds})


def disturbed(documents: list[Document], questions: list[str]) -> None:
    by_id, counts, is_done = {document["id"]: document for document in documents}, collections.Counter[str](), threading.Event()

    def search(node: Node) -> None:
        for question in itertools.takewhile(lambda _: not is_done.wait(0.2), itertools.cycle(questions)):
            try:
                hits = node.call("POST", "/collections/c/points/query", {"query": {"text": question}})["points"]
                counts["Searches" if len(hits) == 10 else "Failed searches"] += 1
            except RequestError as error:
                print(error)
                counts["Failed searches"] += 1

    def edit(node: Node) -> None:
        """Writes as a program does that knows only the old vector. Some edits change only the payload, before the switch."""
        rng = random.Random(0)
        while not is_done.wait(0.5):
            document = by_id[rng.choice(list(by_id))]
            document["text"] = f"Revision {rng.random()}. {document['text']}"
            payload = {"text": document["text"], "heading": document["title"]}
            vector = {"dense": {"text": f"{document['title']}\n{document['text']}".lstrip(), "model": OLD}}
            upsert = "PUT", "/collections/c/points", {"points": [{"id": document["id"], "vector": vector, "payload": payload}]}
            update = "POST", "/collections/c/points/payload?wait=true", {"points": [document["id"]], "payload": payload}
            request = update if counts["Edits"] < 40 and rng.random() < 0.5 else upsert
            wait_until(lambda request=request: node.succeeds(*request))  # type: ignore[misc]
            counts["Edits"] += 1

    def embedded(node: Node) -> int:
        return int(node.call("POST", "/collections/c/points/count", {"filter": {"must": {"has_vector": "dense_2"}}})["count"])

    with cluster(3, [SETTINGS | {"STORAGE__COLLECTION__REPLICATION_FACTOR": 3}] * 3) as (victim, *others):
        import_documents(victim, "c", documents, OLD)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            clients = [*(pool.submit(search, node) for node in others), pool.submit(edit, others[0])]
            try:
                with subprocess.Popen(command(victim, "embed", "c", "--model", NEW)) as process:
                    wait_until(lambda: embedded(others[0]) > len(documents) / 3, 1)
                    process.kill()
                with subprocess.Popen(command(victim, "embed", "c", "--model", NEW)) as process:
                    wait_until(lambda: embedded(others[0]) > len(documents) * 2 / 3, 1)
                    victim.kill()
                subprocess.run(command(others[1], "embed", "c", "--model", NEW), check=True)
                time.sleep(5)
            finally:
                is_done.set()
        for client in clients:
            client.result()
        victim.start()
        import_documents(victim, "fresh", list(by_id.values()), NEW)
        found, fresh = ({point["id"]: point["vector"] for point in victim.scroll(f"/collections/{name}")} for name in ("c", "fresh"))
    different = sum(found.get(key, {}).get("dense_2") != vectors["dense"] for key, vectors in fresh.items())
    show({"Failed searches": 0, **counts, "Points": len(found), "Vectors that differ from a fresh import in any bit": different})


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.add_argument("--judged", type=pathlib.Path, required=True)
    parser.number("--documents", 1_400, "the number of documents")
    arguments = parser.parse_args()
    files = (arguments.judged / f"{name}.jsonl" for name in ("documents", "queries"))
    documents, queries = (list(map(json.loads, file.read_text().splitlines())) for file in files)
    documents = [document for document in documents if document["text"].strip()][: arguments.documents]
    cost(documents)
    disturbed(documents, [query["text"] for query in queries])


if __name__ == "__main__":
    main()
