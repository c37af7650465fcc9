//! How the vectors of an index are stored and encoded.

use quiver_model::collection::Datatype;

use crate::distance::CodeBits;

/// How vectors are stored. Callers round them to the datatype.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VectorStorage {
    /// The type of a vector's numbers: 4, 2 or 1 bytes each.
    pub datatype: Datatype,
    /// Bits per number of codes. Vectors of uint8 are their own codes.
    pub codes: CodeBits,
    /// Vectors have no copies in memory. Those that searches read in bulk, or that nobody else stores, are in memory-mapped files.
    pub vectors_on_disk: bool,
    /// Codes are in memory-mapped files.
    pub codes_on_disk: bool,
    /// The links of the graph's lowest level are in memory-mapped files.
    pub links_on_disk: bool,
    /// The index is an inverted file, not a graph. Its codes have no more than 4 bits, and its vectors are on disk if they have codes.
    pub is_inverted: bool,
}

impl VectorStorage {
    /// With what is on disk in `other` on disk, too.
    pub(in crate::index) fn also_on_disk(self, other: VectorStorage) -> VectorStorage {
        VectorStorage {
            vectors_on_disk: self.vectors_on_disk || other.vectors_on_disk,
            codes_on_disk: self.codes_on_disk || other.codes_on_disk,
            links_on_disk: self.links_on_disk || other.links_on_disk,
            is_inverted: self.is_inverted || other.is_inverted,
            ..self
        }
    }

    /// Adds that the vectors of an inverted file are on disk if they have codes.
    pub(super) fn with_implied_placement(self, has_codes: bool) -> VectorStorage {
        VectorStorage { vectors_on_disk: self.vectors_on_disk || (self.is_inverted && has_codes), ..self }
    }

    /// The bits that codes have.
    pub(super) fn code_bits(self) -> CodeBits {
        if self.is_inverted && self.codes == CodeBits::Eight { CodeBits::Four } else { self.codes }
    }
}
