//! The ZIP archive of an office document or a book.

use std::fs::File;
use std::io::{BufReader, Read};

use percent_encoding::percent_decode_str;
use zip::ZipArchive;

use super::xml;
use crate::import::input::{Input, Stop};

pub(super) struct Archive<'a> {
    input: &'a Input<'a>,
    zip: ZipArchive<BufReader<File>>,
    /// The size of the parts that were read. Images and videos are never read, so they do not count.
    read_bytes: u64,
}

/// A link from one part of a Microsoft Office file to another.
pub(super) struct Relation {
    pub(super) id: String,
    pub(super) kind: String,
    pub(super) path: String,
}

impl<'a> Archive<'a> {
    pub(super) fn open(input: &'a Input<'a>) -> Result<Archive<'a>, Stop> {
        let zip = ZipArchive::new(BufReader::new(input.seekable(|path| Ok(File::open(path)?))?));
        let zip = zip
            .map_err(|error| Stop::File(format!("it is damaged, has a password, or is in an older format: {error}")))?;
        Ok(Archive { input, zip, read_bytes: 0 })
    }

    pub(super) fn has(&self, path: &str) -> bool {
        self.zip.index_for_name(path).is_some()
    }

    pub(super) fn paths(&self) -> Vec<String> {
        self.zip.file_names_raw().filter_map(|name| String::from_utf8(name.to_vec()).ok()).collect()
    }

    /// Fails if all XML parts together are too large. The library does not read beyond a declared size.
    pub(super) fn check_size(&mut self) -> Result<(), Stop> {
        let mut bytes = 0_u64;
        for at in 0..self.zip.len() {
            let part = self.zip.by_index_raw(at).map_err(Stop::file)?;
            bytes = bytes.saturating_add(if part.name_raw().ends_with(b".xml") { part.size() } else { 0 });
        }
        self.input.check_size(bytes)
    }

    /// Returns a part that is in UTF-8 or UTF-16.
    pub(super) fn text(&mut self, path: &str) -> Result<String, Stop> {
        let unreadable = |why: &dyn std::fmt::Display| Stop::File(format!("its part {path} cannot be read: {why}"));
        let (mut part, mut bytes) = (self.zip.by_name(path).map_err(|error| unreadable(&error))?, Vec::new());
        self.read_bytes = self.read_bytes.saturating_add(part.size());
        self.input.check_size(self.read_bytes)?;
        part.read_to_end(&mut bytes).map_err(|error| unreadable(&error))?;
        match encoding_rs::UTF_8.decode(&bytes) {
            (text, _, false) => Ok(text.into_owned()),
            _ => Err(unreadable(&"it is encrypted, or not in UTF-8")),
        }
    }

    /// Returns the links of a part to other parts. The empty path stands for the whole file.
    pub(super) fn relations(&mut self, path: &str) -> Result<Vec<Relation>, Stop> {
        let list = resolve(path, &format!("_rels/{}.rels", path.rsplit('/').next().unwrap_or_default()));
        if !self.has(&list) {
            return Ok(Vec::new());
        }
        let relation = |node: roxmltree::Node| {
            let target = node.attribute("Target").filter(|_| node.attribute("TargetMode") != Some("External"))?;
            let kind = node.attribute("Type")?.rsplit('/').next()?.to_owned();
            Some(Relation { id: node.attribute("Id")?.to_owned(), kind, path: resolve(path, target) })
        };
        Ok(xml::parse(&self.text(&list)?)?.descendants().filter_map(relation).collect())
    }
}

/// Returns the path that a relative URL in the part at `base` leads to.
pub(super) fn resolve(base: &str, url: &str) -> String {
    let url = percent_decode_str(url.split('#').next().unwrap_or_default()).decode_utf8_lossy();
    let mut parts: Vec<&str> = base.split('/').filter(|_| !url.starts_with('/')).collect();
    parts.pop();
    for part in url.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop(),
            name => parts.push(name),
        }
    }
    parts.join("/")
}
