//! Reads weights from `safetensors`.

use std::path::Path;

use half::{bf16, f16};
use safetensors::{Dtype, SafeTensors};

use super::config::unreadable;
use crate::files::CONFIG;

/// The tensors of a `safetensors` file.
pub(super) struct Weights<'a> {
    tensors: SafeTensors<'a>,
    /// Whether matrices are to be rounded to 8 bits.
    pub(super) is_quantized: bool,
}

/// Builds something of the weights in a file.
pub(super) fn with_weights<T>(
    path: &Path,
    is_quantized: bool,
    build: impl FnOnce(&Weights) -> Result<T, String>,
) -> Result<T, String> {
    let file = std::fs::File::open(path).map_err(|error| unreadable(path, error))?;
    // SAFETY: mapped only while it is copied from; the hub's clients replace such files, and do not change them.
    let bytes = unsafe { memmap2::Mmap::map(&file) }.map_err(|error| unreadable(path, error))?;
    let tensors = SafeTensors::deserialize(&bytes).map_err(|error| unreadable(path, error))?;
    build(&Weights { tensors, is_quantized })
}

impl Weights<'_> {
    /// The numbers of a tensor, which are whole rows of `width`. A model with a head has its type before most names.
    pub(super) fn rows(&self, name: &str, width: usize) -> Result<Vec<f32>, String> {
        let mut spellings = ["", "bert.", "roberta.", "mpnet.", "dinov2."].into_iter();
        let tensor = spellings.find_map(|prefix| self.tensors.tensor(&format!("{prefix}{name}")).ok());
        let tensor = tensor.ok_or_else(|| format!("its weights lack `{name}`"))?;
        let halves = || tensor.data().as_chunks().0.iter();
        let values: Vec<f32> = match tensor.dtype() {
            Dtype::F32 => tensor.data().as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes)).collect(),
            Dtype::F16 => halves().map(|bytes| f16::from_le_bytes(*bytes).to_f32()).collect(),
            Dtype::BF16 => halves().map(|bytes| bf16::from_le_bytes(*bytes).to_f32()).collect(),
            other => return Err(format!("`{name}` has numbers of the type {other:?}")),
        };
        match !values.is_empty() && values.len().is_multiple_of(width) {
            true => Ok(values),
            false => Err(format!("`{name}` has the shape {:?}, which does not fit {CONFIG}", tensor.shape())),
        }
    }

    /// The numbers of a tensor that has `len`.
    pub(super) fn row(&self, name: &str, len: usize) -> Result<Vec<f32>, String> {
        let values = self.rows(name, len)?;
        if values.len() == len { Ok(values) } else { Err(format!("`{name}` has {} numbers, not {len}", values.len())) }
    }
}
