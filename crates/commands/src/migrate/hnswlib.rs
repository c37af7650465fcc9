//! A file of hnswlib's `save_index` as a source. Labels become ids; the graph is not read.

use std::path::Path;

use super::binary::{Reader, SIZE_MAX};
use super::source::{Distance, Point, Schema, Sink, Source};
use crate::Failure;
use crate::points::PointId;
use crate::transfer::parts::Part;

/// The lowest level of a graph: for each element its links, its vector and its label.
pub(super) struct Layout {
    pub(super) count: u64,
    size: u64,
    /// The bytes of an element, and those before its vector.
    stride: u64,
    vector_offset: u64,
}

impl Layout {
    /// Reads a header. None if it is not hnswlib's.
    pub(super) fn read(file: &mut Reader) -> Option<Layout> {
        let fields: [u64; 12] = file.numbers(12, u64::from_le_bytes).ok()?.try_into().ok()?;
        let [0, _capacity, count, stride, label_offset, vector_offset, _entry, _, links, ..] = fields else {
            return None;
        };
        let bytes = label_offset.checked_sub(vector_offset)?;
        let is_sound = links.checked_add(1)?.checked_mul(4)? == vector_offset
            && label_offset.checked_add(8)? == stride
            && bytes % 4 == 0
            && (1..=SIZE_MAX).contains(&(bytes / 4));
        is_sound.then_some(Layout { count, size: bytes / 4, stride, vector_offset })
    }

    /// The label of the element that begins here. None if it is marked as deleted.
    pub(super) fn label(&self, file: &mut Reader) -> Result<Option<u64>, Failure> {
        let [_, _, marks, _] = file.bytes()?;
        file.skip(self.stride - 12, 1)?;
        file.u64().map(|label| (marks & 1 == 0).then_some(label))
    }

    /// The vector of the element that begins at `start`. The next element begins where this leaves the file.
    pub(super) fn vector(&self, file: &mut Reader, start: u64) -> Result<Vec<f32>, Failure> {
        file.seek(start + self.vector_offset)?;
        let vector = file.numbers(self.size, f32::from_le_bytes)?;
        file.u64().map(|_label| vector)
    }
}

pub(super) struct Index {
    file: Reader,
    layout: Layout,
    start: u64,
    distance: Distance,
}

impl Index {
    pub(super) fn open(path: &Path, distance: Option<Distance>) -> Result<Index, Failure> {
        let mut file = Reader::open(path)?;
        let unknown =
            "it is not a FAISS or hnswlib index; for Chroma, pass the directory, and for tables, use `quiver import`";
        let layout = Layout::read(&mut file).ok_or_else(|| file.failure(unknown))?;
        file.end_of(layout.count, layout.stride)?;
        let advice = "hnswlib does not save its space: give `--distance euclid` for l2, `dot` for ip, or `cosine`";
        let distance = distance.ok_or_else(|| file.failure(advice))?;
        Ok(Index { start: file.position(), file, layout, distance })
    }
}

impl Source for Index {
    fn name(&self) -> &str {
        self.file.stem()
    }

    fn origin(&self) -> String {
        self.file.path().display().to_string()
    }

    fn schema(&mut self) -> Result<Schema, Failure> {
        Ok(Schema::dense(self.layout.size as usize, self.distance, self.layout.count))
    }

    fn read(&mut self, _: &Part, _: usize, sink: Sink) -> Result<(), Failure> {
        self.file.seek(self.start)?;
        for _ in 0..self.layout.count {
            let start = self.file.position();
            if let Some(label) = self.layout.label(&mut self.file)? {
                sink(Point::dense(PointId::Number(label), &self.layout.vector(&mut self.file, start)?)?)?;
            }
        }
        Ok(())
    }
}
