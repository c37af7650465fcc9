//! The released API of memory accounting.

pub use quiver_core::memory::{
    AnswerRefusal, Memory, RequestMemory, Resident, heap_bytes, kib_line, limit_kept, read_if_present, trim,
};
