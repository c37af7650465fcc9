//! Synthetic passages, as a RAG application stores them: an embedding, a BM25 vector and a payload of about 1 KB.

use std::collections::BTreeMap;

use fastrand::Rng;
use serde_json::{Value, json};

/// Like real embeddings, the vectors vary along far fewer directions than they have dimensions.
const DIRECTIONS: usize = 24;
const TOPICS: u64 = 200;
const VOCABULARY: f64 = 30_000.0;
const WORDS_PER_PASSAGE: usize = 120;
pub(super) const TENANTS: u64 = 100;
pub(super) const PASSAGES_PER_DOCUMENT: u64 = 20;

/// The fields that have a payload index, with its type. The fields of `metadata` have none.
pub(super) const INDEXES: [(&str, &str); 6] = [
    ("tenant", "keyword"),
    ("document", "keyword"),
    ("n", "integer"),
    ("price", "float"),
    ("place", "geo"),
    ("title", "text"),
];

/// A source of points and request parameters. Its seed is fixed, so every server gets the same collection.
pub(super) struct Data {
    pub(super) rng: Rng,
    pub(super) point_count: u64,
    /// Each row holds the weights of the directions in one dimension.
    projection: Vec<[f32; DIRECTIONS]>,
    deleted_documents: u64,
}

impl Data {
    pub(super) fn new(point_count: u64, dimensions: usize) -> Data {
        let mut rng = Rng::with_seed(1);
        let projection = (0..dimensions).map(|_| std::array::from_fn(|_| rng.f32() - 0.5)).collect();
        Data { rng, point_count, projection, deleted_documents: 0 }
    }

    pub(super) fn vector(&mut self) -> Value {
        let mut topic = Rng::with_seed(self.rng.u64(..TOPICS));
        let position: [f32; DIRECTIONS] = std::array::from_fn(|_| topic.f32() + self.rng.f32() - 1.0);
        let component = |row: &[f32; DIRECTIONS]| {
            let exact =
                row.iter().zip(position).map(|(weight, x)| weight * x).sum::<f32>() + (self.rng.f32() - 0.5) * 0.5;
            (f64::from(exact) * 1e7).round() / 1e7
        };
        self.projection.iter().map(component).collect()
    }

    /// Returns the ranks of words, which follow Zipf's law.
    pub(super) fn words(&mut self, count: usize) -> Vec<u32> {
        (0..count).map(|_| VOCABULARY.powf(self.rng.f64()) as u32).collect()
    }

    pub(super) fn place(&mut self) -> Value {
        json!({"lat": 40.0 + 15.0 * self.rng.f64(), "lon": 20.0 * self.rng.f64()})
    }

    pub(super) fn id(&mut self) -> u64 {
        self.rng.u64(..self.point_count)
    }

    pub(super) fn ids(&mut self, count: usize) -> Vec<u64> {
        (0..count).map(|_| self.id()).collect()
    }

    /// Returns the first ID of a document that has not been deleted yet.
    pub(super) fn next_deleted(&mut self) -> u64 {
        self.deleted_documents += 1;
        (self.deleted_documents - 1) * PASSAGES_PER_DOCUMENT
    }

    pub(super) fn point(&mut self, id: u64) -> Value {
        let words = self.words(WORDS_PER_PASSAGE);
        let payload = json!({
            "tenant": tenant(self.rng.u64(..TENANTS)),
            "document": document(id),
            "n": id,
            "price": self.rng.f64(),
            "place": self.place(),
            "title": text(&words[..6]),
            "text": text(&words),
            "metadata": {"source": document(id), "file": document(id), "rating": self.rng.f64(), "weight": self.rng.f64()},
        });
        json!({"id": id, "vector": {"": self.vector(), "bm25": sparse(&words)}, "payload": payload})
    }
}

pub(super) fn tenant(number: u64) -> String {
    format!("tenant-{number}")
}

/// Returns the name of the document that the point belongs to.
pub(super) fn document(id: u64) -> String {
    format!("document-{}.pdf", id / PASSAGES_PER_DOCUMENT)
}

pub(super) fn text(words: &[u32]) -> String {
    let mut text = String::new();
    for rank in words {
        let mut letters = Rng::with_seed(u64::from(*rank));
        text.extend((0..2 + rank.ilog2() / 2).map(|_| letters.lowercase()).chain([' ']));
    }
    text
}

/// Returns the BM25 term weights of a text of average length.
pub(super) fn sparse(words: &[u32]) -> Value {
    let mut counts: BTreeMap<u32, f32> = BTreeMap::new();
    words.iter().for_each(|word| *counts.entry(*word).or_default() += 1.0);
    let weights: Vec<f32> = counts.values().map(|count| count * 2.2 / (count + 1.2)).collect();
    json!({"indices": counts.keys().collect::<Vec<_>>(), "values": weights})
}
