//! Replaces `offload` in builds without the `gpu` feature. All work is left to the processor.

use std::sync::Arc;

use quiver_paging::slots::Pin;

use super::vector_index::DenseIndex;
use crate::index::gpu::{Anchor, Gpu, Near};
use crate::index::search::{Scratch, SearchParams, SlotHits, Stop, Stopped};

/// As in `offload`.
impl DenseIndex {
    pub fn attach(&self, _gpu: Option<Arc<Gpu>>) {}

    pub fn is_for_gpu(&self, _params: &SearchParams<'_>, _query_count: usize) -> bool {
        false
    }

    pub fn search_on_gpu(
        &self,
        _pin: &Pin<'_>,
        _scratch: &mut Scratch,
        queries: &[&[f32]],
        _params: &SearchParams<'_>,
        _stop: &Stop,
    ) -> Result<Vec<Option<SlotHits>>, Stopped> {
        Ok(vec![None; queries.len()])
    }

    pub fn near_on_gpu(
        &self,
        _pin: &Pin<'_>,
        _anchors: &[Anchor<'_>],
        _params: &SearchParams<'_>,
        _stop: &Stop,
    ) -> Result<Option<Vec<Near>>, Stopped> {
        Ok(None)
    }

    pub fn lacks_copies(&self) -> bool {
        false
    }

    pub fn work_on_gpu(&self, _scratch: &mut Scratch, _stop: &Stop) -> usize {
        0
    }
}
