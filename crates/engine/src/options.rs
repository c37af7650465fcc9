//! The options of reads and writes, and their results.

use std::time::Instant;

use quiver_model::{PointId, Record};

use crate::Error;

/// How a write is answered.
#[derive(Clone, Copy, Debug)]
pub struct WriteOptions {
    /// `true`: failures of the apply step (unknown ids) are reported and the answer says `completed`. Either way the write is
    /// applied before it is answered.
    pub wait: bool,
    /// After this the write is answered [`WriteStatus::WaitTimeout`]; it may still take effect.
    pub deadline: Option<Instant>,
}

/// The status of an answered write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteStatus {
    /// Durable and visible.
    Completed,
    /// The same, but `wait` was false.
    Acknowledged,
    /// The deadline passed first; the write may or may not take effect.
    WaitTimeout,
}

/// A write's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteAck {
    /// Log index of the write on (the last of) its shards.
    pub operation_id: u64,
    /// Its status.
    pub status: WriteStatus,
}

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Sees every write acknowledged before the read began.
    Linearizable,
    /// Any replica as it stands.
    Any,
}

/// How a read is run.
#[derive(Clone, Copy, Debug)]
pub struct ReadOptions {
    /// How fresh it must be.
    pub consistency: Consistency,
    /// After this the read stops and fails with [`Error::Timeout`].
    pub deadline: Option<Instant>,
    /// Seconds, if the request itself set its deadline.
    pub timeout_s: Option<u64>,
}

/// One page of a scroll.
#[derive(Clone, Debug, PartialEq)]
pub struct ScrollPage {
    /// In ascending id order.
    pub points: Vec<Record>,
    /// First id of the next page, if there is one.
    pub next_offset: Option<PointId>,
}

/// The result of `call`, or [`Error::Timeout`] when `deadline` passes first.
pub async fn with_deadline<T, E: From<Error>>(
    deadline: Option<Instant>,
    what: &'static str,
    call: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    match deadline {
        None => call.await,
        Some(deadline) => tokio::time::timeout_at(deadline.into(), call).await.map_err(|_| Error::Timeout { what })?,
    }
}
