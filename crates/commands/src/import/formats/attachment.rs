//! Reads a file that is attached to an email, with the reader of its format.

use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use crate::import::Flags;
use crate::import::format::{self, Format};
use crate::import::input::{Block, Input, Item, Stop};

/// How deeply files may be attached to attached files.
const DEPTH_MAX: usize = 3;

/// Gives the text of the file below a heading of this `level` with its name. If it cannot be read, that is only noted,
/// because the email itself is intact.
pub(super) fn read(
    email: &Input,
    name: &str,
    bytes: &[u8],
    level: usize,
    take: &mut dyn FnMut(Item) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let note = |what: &str| Item::Note(format!("the attachment {name:?}{what}"));
    let by_content =
        || Some(format::by_content(&bytes[..bytes.len().min(1024)])).filter(|found| *found != Format::Text);
    let format = format::by_name(Path::new(name)).filter(|_| name.contains('.')).or_else(by_content);
    let has_text = |format: &Format| !matches!(format, Format::Npy | Format::Fvecs | Format::Bvecs | Format::Hdf5);
    let Some(format) = format.filter(|format| has_text(format) && email.depth < DEPTH_MAX) else {
        return take(note(" is left out"));
    };
    // The file has no name, so that no private content stays on the disk if the process is killed.
    let mut file = tempfile::tempfile()?;
    file.write_all(bytes)?;
    let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    let flags = Flags { format: None, encoding: None, text: Vec::new(), vector: None, id: None, ..email.flags.clone() };
    let mut input = Input::new(&path, format, bytes.len() as u64, &flags);
    input.depth = email.depth + 1;
    let mut has_begun = false;
    let outcome = super::read(&input, &mut |place, item| match item {
        Item::Block(block) => {
            if !std::mem::replace(&mut has_begun, true) {
                take(Item::heading(level, name))?;
            }
            take(match block {
                Block::Heading(below, text) => Item::heading(level + below, text),
                Block::Title(text) => Item::heading(level + 1, text),
                other => Item::Block(other),
            })
        }
        Item::Unreadable(what) | Item::Note(what) => take(note(&format!(": {place}: {what}"))),
        // An attachment has the payload of its email, and its rows arrive as paragraphs.
        Item::Fields(_) | Item::Row(_) => Ok(()),
    });
    let notes = input.notes.take();
    notes.omitted.iter().for_each(|kind| email.omit(kind));
    notes.lines.iter().try_for_each(|line| take(note(&format!(": {line}"))))?;
    match outcome {
        Err(Stop::File(why)) => take(note(&format!(" is not read completely: {why}")))?,
        Err(stop) => return Err(stop),
        Ok(()) if !has_begun => take(note(" has no text"))?,
        Ok(()) => {}
    }
    if has_begun { take(Item::heading(level, "")) } else { Ok(()) }
}
