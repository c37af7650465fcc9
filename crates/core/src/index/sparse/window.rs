//! The rows and posting lists of one window of slots. A window never changes; it is replaced by a new one.

use quiver_paging::pager::prefetch;

use super::postings::Postings;
use super::row::Row;
use crate::index::search::{Stop, Stopped};

/// The vectors of a window, by slot and by index.
#[derive(Debug, Default)]
pub(super) struct Window {
    pub(super) rows: Rows,
    pub(super) postings: Postings,
}

/// The rows of a window in one allocation, in the order of their offsets.
#[derive(Debug, Default)]
pub(super) struct Rows {
    /// Where the row of each offset ends. A slot without a vector has no bytes.
    ends: Vec<usize>,
    bytes: Vec<u8>,
}

impl Window {
    /// Builds the posting lists of the rows, unless it is given lists that have all of their entries.
    pub(super) fn new(mut rows: Rows, postings: Option<Postings>) -> Window {
        rows.ends.shrink_to_fit();
        rows.bytes.shrink_to_fit();
        Window { postings: postings.or_else(|| rows.postings(&Stop::new()).ok()).unwrap_or_default(), rows }
    }
}

impl Rows {
    pub(super) fn with_capacity(bytes: usize) -> Rows {
        Rows { ends: Vec::new(), bytes: Vec::with_capacity(bytes) }
    }

    /// Appends a row. Its offset must be higher than all previous ones.
    pub(super) fn push(&mut self, offset: usize, row: Row<'_>) {
        self.ends.resize(offset, self.bytes.len());
        self.bytes.extend_from_slice(row.bytes());
        self.ends.push(self.bytes.len());
    }

    pub(super) fn get(&self, offset: usize) -> Option<Row<'_>> {
        let end = *self.ends.get(offset)?;
        let start = offset.checked_sub(1).map_or(0, |previous| self.ends[previous]);
        (start < end).then(|| Row::new(&self.bytes[start..end]))
    }

    /// Builds the posting lists of these rows.
    pub(super) fn postings(&self, stop: &Stop) -> Result<Postings, Stopped> {
        Postings::new((0..self.ends.len()).filter_map(|offset| Some((offset, self.get(offset)?))), stop)
    }

    pub(super) fn prefetch(&self, offset: usize) {
        const LINES_MAX: usize = 16;
        if let Some(bytes) = self.get(offset).map(Row::bytes) {
            prefetch(bytes.as_ptr(), (bytes.len().div_ceil(64) + 1).min(LINES_MAX));
        }
    }

    /// Returns the number of bytes allocated.
    pub(super) fn memory_bytes(&self) -> usize {
        self.ends.capacity() * size_of::<usize>() + self.bytes.capacity()
    }
}
