//! The released types that the crates below no longer have in this form. They are frozen, and contain no logic of their own.

mod backups;
mod engine;
mod error;
mod route;

pub use backups::{BackupTask, BegunTask, Receiving};
pub(crate) use engine::Engine;
pub use error::Error;
