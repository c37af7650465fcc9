"""Stores books with payloads in Quiver, then runs a filtered vector search and a hybrid search.

    pip install qdrant-client
    python books.py

It leaves the collection `example-books`, and may be run again.
"""

import os

from qdrant_client import QdrantClient, models

COLLECTION = "example-books"
BM25 = "qdrant/bm25"  # the server computes it
# The vectors are made up, with the dimensions sea, love and fear. Usually an embedding model computes them.
BOOKS = [
    (1, [0.8, 0.0, 0.5], 1851, "Moby-Dick", "A captain hunts the white whale that took his leg."),
    (2, [0.9, 0.1, 0.3], 1870, "Twenty Thousand Leagues Under the Seas", "Three men cross the oceans in a submarine."),
    (3, [0.0, 0.9, 0.0], 1815, "Emma", "A matchmaker is wrong about every heart, her own included."),
    (4, [0.2, 0.3, 0.9], 1897, "Dracula", "A count leaves Transylvania for England, hungry for blood."),
]


def show(heading, points):
    print(heading)
    for point in points:
        print(f'  {point.score:.2f}  "{point.payload["title"]}" ({point.payload["year"]})')


client = QdrantClient(url=os.environ.get("QUIVER_URL", "http://127.0.0.1:6333"))
if not client.collection_exists(COLLECTION):
    client.create_collection(
        COLLECTION,
        vectors_config={"topics": models.VectorParams(size=3, distance=models.Distance.COSINE)},
        sparse_vectors_config={"words": models.SparseVectorParams(modifier=models.Modifier.IDF)},
    )
client.create_payload_index(COLLECTION, "year", models.PayloadSchemaType.INTEGER)
client.upsert(COLLECTION, [
    models.PointStruct(
        id=id,
        vector={"topics": topics, "words": models.Document(text=text, model=BM25)},
        payload={"title": title, "year": year},
    )
    for id, topics, year, title, text in BOOKS
])

recent = models.Filter(must=[models.FieldCondition(key="year", range=models.Range(gte=1860))])
found = client.query_points(COLLECTION, query=[1.0, 0.0, 0.0], using="topics", query_filter=recent)
show("About the sea, from 1860 on:", found.points)

found = client.query_points(
    COLLECTION,
    prefetch=[
        models.Prefetch(query=[0.9, 0.0, 0.2], using="topics"),
        models.Prefetch(query=models.Document(text="hunting whales", model=BM25), using="words"),
    ],
    query=models.FusionQuery(fusion=models.Fusion.RRF),
    limit=2,
)
show("Hunting whales, by topics and by words:", found.points)
