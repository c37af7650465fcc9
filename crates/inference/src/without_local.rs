//! Stands in for `local` in a build without that feature: no model can be loaded.

use std::path::Path;

use crate::item::{Item, Output};
use crate::{Error, Kind, Purpose};

const REFUSAL: &str = "this program was built without the feature `models`, and can only call endpoints";

pub(crate) fn module_configs(_folder: &Path) -> Result<Vec<String>, String> {
    Err(REFUSAL.to_owned())
}

pub(crate) fn weight_files(
    _folder: &Path,
    _has: &dyn Fn(&str) -> bool,
    _is_quantized: bool,
) -> Result<Vec<String>, String> {
    Err(REFUSAL.to_owned())
}

pub(crate) enum LocalModel {}

impl LocalModel {
    pub(crate) fn load(_folder: &Path, _is_quantized: bool, _dimensions: Option<usize>) -> Result<LocalModel, String> {
        Err(REFUSAL.to_owned())
    }

    pub(crate) fn kind(&self) -> Kind {
        match *self {}
    }

    pub(crate) fn size(&self) -> Option<usize> {
        match *self {}
    }

    pub(crate) fn tokens_max(&self) -> Option<usize> {
        match *self {}
    }

    pub(crate) fn prompt(&self, _purpose: Purpose) -> Option<&str> {
        match *self {}
    }

    pub(crate) fn run(&self, _items: &[&Item]) -> Vec<Result<Output, Error>> {
        match *self {}
    }
}
