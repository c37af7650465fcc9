//! Charges a large write that another node forwards to this node's memory budget, before it is received.
//!
//! The sender names the size in a header, which earlier versions neither send nor read.

use std::sync::Arc;

use quiver_meter::Budget;
use tonic::{Code, Request, Status};

const SIZE_HEADER: &str = "quiver-proposal-bytes";
const NO_ROOM: &str = "the node has no memory for this write";

/// A smaller proposal is not charged.
const SMALL_BYTES: usize = 256 << 10;
/// The transport, the log and the store each have a copy.
const COPIES: u64 = 3;

/// Adds the header to the request of a proposal of this size.
pub(crate) fn announce<T>(request: &mut Request<T>, bytes: usize) {
    if bytes > SMALL_BYTES {
        request.metadata_mut().insert(SIZE_HEADER, bytes.into());
    }
}

/// Puts the account of an announced proposal into the extensions of its request. One that is alone is admitted whatever its size,
/// because its sender could only try again.
pub(crate) fn admit(
    mut request: Request<()>,
    budget: impl FnOnce() -> Option<Arc<Budget>>,
) -> Result<Request<()>, Status> {
    let bytes = request.metadata().get(SIZE_HEADER).and_then(|bytes| bytes.to_str().ok()?.parse::<u32>().ok());
    let Some((bytes, budget)) = bytes.and_then(|bytes| Some((bytes, budget()?))) else { return Ok(request) };
    let (is_alone, account) = (budget.held_bytes() <= budget.limit_bytes() / 32, budget.open());
    if account.reserve(COPIES * u64::from(bytes)).is_err() && !is_alone {
        return Err(Status::resource_exhausted(NO_ROOM));
    }
    request.extensions_mut().insert(account);
    Ok(request)
}

/// Returns whether [`admit`] has refused the request.
pub(crate) fn is_refusal(status: &Status) -> bool {
    status.code() == Code::ResourceExhausted && status.message() == NO_ROOM
}
