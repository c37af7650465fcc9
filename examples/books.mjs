// Stores books with payloads in Quiver, then runs a filtered vector search and a hybrid search.
//
//     npm install @qdrant/js-client-rest
//     node books.mjs
//
// It leaves the collection `example-books`, and may be run again.

import { QdrantClient } from "@qdrant/js-client-rest";

const COLLECTION = "example-books";
const BM25 = "qdrant/bm25"; // the server computes it
// The vectors are made up, with the dimensions sea, love and fear. Usually an embedding model computes them.
const BOOKS = [
  [1, [0.8, 0.0, 0.5], 1851, "Moby-Dick", "A captain hunts the white whale that took his leg."],
  [2, [0.9, 0.1, 0.3], 1870, "Twenty Thousand Leagues Under the Seas", "Three men cross the oceans in a submarine."],
  [3, [0.0, 0.9, 0.0], 1815, "Emma", "A matchmaker is wrong about every heart, her own included."],
  [4, [0.2, 0.3, 0.9], 1897, "Dracula", "A count leaves Transylvania for England, hungry for blood."],
];

function show(heading, points) {
  console.log(heading);
  for (const { score, payload } of points) console.log(`  ${score.toFixed(2)}  "${payload.title}" (${payload.year})`);
}

const client = new QdrantClient({ url: process.env.QUIVER_URL ?? "http://127.0.0.1:6333" });
if (!(await client.collectionExists(COLLECTION)).exists) {
  await client.createCollection(COLLECTION, {
    vectors: { topics: { size: 3, distance: "Cosine" } },
    sparse_vectors: { words: { modifier: "idf" } },
  });
}
await client.createPayloadIndex(COLLECTION, { field_name: "year", field_schema: "integer", wait: true });
await client.upsert(COLLECTION, {
  wait: true,
  points: BOOKS.map(([id, topics, year, title, text]) => ({
    id,
    vector: { topics, words: { text, model: BM25 } },
    payload: { title, year },
  })),
});

const recent = { must: [{ key: "year", range: { gte: 1860 } }] };
let found = await client.query(COLLECTION, { query: [1, 0, 0], using: "topics", filter: recent, with_payload: true });
show("About the sea, from 1860 on:", found.points);

found = await client.query(COLLECTION, {
  prefetch: [
    { query: [0.9, 0, 0.2], using: "topics" },
    { query: { text: "hunting whales", model: BM25 }, using: "words" },
  ],
  query: { fusion: "rrf" },
  limit: 2,
  with_payload: true,
});
show("Hunting whales, by topics and by words:", found.points);
