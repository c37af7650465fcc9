//! Stands in for `local` in a build without that feature: no model can be loaded.

use std::path::Path;

use crate::item::{Item, Output};
use crate::{Error, Kind};

pub(crate) enum LocalModel {}

impl LocalModel {
    pub(crate) fn load(_folder: &Path, _is_quantized: bool) -> Result<LocalModel, String> {
        Err("this program was built without the feature `models`, and calls endpoints only".to_owned())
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

    pub(crate) fn prompt(&self, _name: &str) -> Option<&String> {
        match *self {}
    }

    pub(crate) fn run(&self, _items: &[&Item]) -> Vec<Result<Output, Error>> {
        match *self {}
    }
}
