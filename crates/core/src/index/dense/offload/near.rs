//! Uses the GPU to find candidates in an index for scores that the caller computes.

use std::sync::atomic::Ordering;

use quiver_paging::slots::Pin;

use crate::index::dense::vector_index::DenseIndex;
use crate::index::gpu::{Anchor, Attached, EncoderBuffer, GpuError, LENGTH_MAX, Near};
use crate::index::search::{SearchParams, Stop, Stopped};
use crate::index::vectors::Rows;

impl DenseIndex {
    /// Of the vectors that a search may find, those near to each anchor. None if the device does not answer, or not soon.
    /// To be called if [`DenseIndex::is_for_gpu`].
    ///
    /// # Panics
    /// If an anchor has another length than `dim`, or the pin is not one of this shard's slots.
    pub fn near_on_gpu(
        &self,
        pin: &Pin<'_>,
        anchors: &[Anchor<'_>],
        params: &SearchParams<'_>,
        stop: &Stop,
    ) -> Result<Option<Vec<Near>>, Stopped> {
        assert!(pin.is_of(&self.slots));
        assert!(anchors.iter().all(|anchor| self.rows.fits(&anchor.vector)));
        let Some(attached) = self.gpu.get() else { return Ok(None) };
        attached.gpu.done(self.look_around(&attached, pin, anchors, params, stop))
    }

    fn look_around(
        &self,
        attached: &Attached,
        pin: &Pin<'_>,
        anchors: &[Anchor<'_>],
        params: &SearchParams<'_>,
        stop: &Stop,
    ) -> Result<Vec<Near>, GpuError> {
        let members = self.members(params);
        let resident = self.resident(attached, pin, stop)?;
        let (mut buffer, mut codes) = (EncoderBuffer::default(), Vec::new());
        if !anchors.iter().all(|anchor| resident.encoder.encode_anchor(anchor, &mut buffer, &mut codes)) {
            return Err(GpuError::Unsuited("an example's norm is too large for the GPU"));
        }
        let near = resident.near(&codes, &members, LENGTH_MAX, stop)?;
        attached.gpu.counts.scanned.fetch_add(1, Ordering::Relaxed);
        Ok(near)
    }
}
