#!/usr/bin/env python3
"""Lets other programs write the tiny stores that test_migrate.py copies, each archive with what they should give.

    python3 make.py faiss        # needs faiss-cpu; made with 1.16.1
    python3 make.py hnswlib      # needs hnswlib; made with 0.8.0
    python3 make.py chroma       # needs chromadb; made with 0.4.14 and 0.4.24 (both need numpy<2), 0.5.3 and 1.5.9

Chroma 0.x writes uninitialized memory to its files. Run it with `env -i MALLOC_PERTURB_=255` to keep the archive small.
The archives of Chroma 0.5.3 and 1.5.9 do not have the collection `modified`.
"""

import json
import pathlib
import sys
import tarfile
import tempfile
from typing import Any

import numpy as np

VECTORS = np.random.default_rng(0).standard_normal((40, 4)).astype(np.float32)
IDS = np.arange(len(VECTORS)) * 7 + 100

#: By the name of a collection: its distance, and its points.
Expected = dict[str, Any]


def collection(distance: str, ids: Any, vectors: Any, payloads: Any = None) -> dict[str, Any]:
    rows = zip(np.asarray(ids).tolist(), np.asarray(vectors).tolist(), payloads or [{}] * len(ids), strict=True)
    return {"distance": distance, "points": [{"id": key, "vector": vector, "payload": payload} for key, vector, payload in rows]}


def make_faiss(folder: pathlib.Path) -> tuple[str, Expected]:
    import faiss

    metrics, expected = {"Euclid": faiss.METRIC_L2, "Dot": faiss.METRIC_INNER_PRODUCT, "Manhattan": faiss.METRIC_L1}, {}
    for name, recipe, distance, count in [
        ("flat", "Flat", "Euclid", 40),
        ("flat-l1", "Flat", "Manhattan", 40),
        ("mapped", "IDMap,Flat", "Dot", 40),
        ("graph", "IDMap2,HNSW4", "Euclid", 40),
        ("lists", "IVF4,Flat", "Dot", 40),
        ("few-lists", "IVF16_HNSW4,Flat", "Euclid", 3),
        ("quantized", "SQ8", "Euclid", 40),
    ]:
        index, ids = faiss.index_factory(4, recipe, metrics[distance]), IDS[:count]
        index.train(VECTORS)
        if name == "lists":
            index.set_direct_map_type(faiss.DirectMap.Hashtable)
        if recipe.startswith(("IDMap", "IVF")):
            index.add_with_ids(VECTORS[:count], ids)
        else:
            index.add(VECTORS)
            ids = range(count)
        faiss.write_index(index, str(folder / f"{name}.index"))
        if name != "quantized":
            expected[name] = collection(distance, ids, VECTORS[:count])
    return "faiss", expected


def make_hnswlib(folder: pathlib.Path) -> tuple[str, Expected]:
    import hnswlib

    index = hnswlib.Index("l2", 4)
    index.init_index(max_elements=64, M=4)
    index.add_items(VECTORS, IDS)
    index.mark_deleted(IDS[3])
    index.save_index(str(folder / "items.bin"))
    return "hnswlib", {"items": collection("Euclid", np.delete(IDS, 3), np.delete(VECTORS, 3, axis=0))}


def make_chroma(folder: pathlib.Path) -> tuple[str, Expected]:
    import chromadb

    client, expected = chromadb.PersistentClient(str(folder / "chroma"), chromadb.Settings(anonymized_telemetry=False)), {}
    is_old = chromadb.__version__.startswith("0.")
    # The graph is saved every 8 writes, or never: some vectors or all are only in the log.
    kinds = [("notes", "l2", "Euclid", 8), ("angles", "cosine", "Cosine", 8), ("fresh", "ip", "Dot", 1000)]
    for name, space, distance, saved_every in kinds:
        metadata = {"owner": "me", "hnsw:space": space, "hnsw:sync_threshold": saved_every, "hnsw:batch_size": 4}
        made = client.create_collection(name, metadata=metadata, embedding_function=None)
        for number, vector in enumerate(VECTORS[:25].tolist()):
            about = {"number": number, "half": number + 0.5, "even": number % 2 == 0} | ({} if is_old else {"tags": ["z", "a"]})
            made.add(f"note-{number}", vector, about, f"the text of {number}")
            if number == 10:
                made.delete("note-1")
                made.update("note-2", VECTORS[30].tolist())
        made.update("note-3", VECTORS[31].tolist())
        made.delete("note-4")
        made.add("note-5", VECTORS[32].tolist())
        made.update("note-6", metadatas={"number": -6})
        made.upsert("note-1", VECTORS[33].tolist())
        got = made.get(include=["embeddings", "metadatas", "documents"])
        records = zip(got["metadatas"], got["documents"], strict=True)
        payloads = [(about or {}) | ({"text": text} if text else {}) for about, text in records]
        expected[name] = collection(distance, got["ids"], got["embeddings"], payloads)
    # Replacing the metadata removes `hnsw:space` from the collection, but the index still uses that space.
    made = client.create_collection("modified", metadata={"hnsw:space": "cosine"}, embedding_function=None)
    made.add(["a", "b"], VECTORS[:2].tolist())
    made.modify(metadata={"owner": "me"})
    assert made.query((VECTORS[0] * 9).tolist(), n_results=1)["distances"][0][0] < 1e-5
    expected["modified"] = collection("Cosine", ["a", "b"], VECTORS[:2])
    return f"chroma-{chromadb.__version__}", expected


def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
    return member.replace(uid=0, gid=0, uname="", gname="", mtime=0, deep=False)


def main() -> None:
    with tempfile.TemporaryDirectory() as scratch:
        folder = pathlib.Path(scratch)
        name, expected = {"faiss": make_faiss, "hnswlib": make_hnswlib, "chroma": make_chroma}[sys.argv[1]](folder)
        (folder / "expected.json").write_text(json.dumps(expected))
        with tarfile.open(pathlib.Path(__file__).with_name(f"{name}.tar.xz"), "w:xz") as archive:
            archive.add(folder, ".", filter=anonymous)


if __name__ == "__main__":
    main()
