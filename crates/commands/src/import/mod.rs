//! `quiver import`: makes points of documents, tables and files of vectors. docs/import.md describes it.
//!
//! All text of a file is imported, or the report says what was left out. Modules are in reading order.

mod flags;
mod format;
mod program;
mod converter;
mod selection;
mod files;
mod input;
mod pieces;
mod table;
mod decode;
mod formats;
mod reader;
mod passages;
mod document;
mod record;
mod draft;
mod fit;
mod sample;
mod words;
mod stored;
mod collection;
mod moves;
mod earlier_files;
mod stamps;
mod tags;
mod costly;
mod missing;
mod report;
mod exports;
mod upload;
mod watch;

pub(crate) use collection::keep_digests;
pub(crate) use draft::digest;
pub use flags::Flags;
pub(crate) use stored::{stored_input, words_options};

use std::io::Write;

use crate::Failure;
use crate::client::Client;
use crate::database::{Access, Needs};
use crate::models::is_bm25;
use crate::progress::Progress;
use document::Document;
use draft::{Drafter, Rejection};
use files::Listing;
use input::{Item, Stop};
use reader::Reader;
use report::Report;
use upload::Upload;

/// Runs the command. If something was not taken, it fails after it has imported the rest.
pub fn run(flags: &Flags, out: &mut dyn Write) -> Result<(), Failure> {
    run_with(flags, Reader::InProcess, out)
}

/// Like [`run`], but parses files in a child process with limits on time and memory. The child is this program with the same
/// arguments, so the program must call this function before it does anything else, and exit afterwards.
pub fn run_isolated(flags: &Flags, out: &mut dyn Write) -> Result<(), Failure> {
    if reader::is_child() { Ok(reader::serve(flags)?) } else { run_with(flags, Reader::Isolated(None), out) }
}

fn run_with(flags: &Flags, mut reader: Reader, out: &mut dyn Write) -> Result<(), Failure> {
    // A mistyped path must not leave an empty database behind.
    let listing = Listing::new(flags)?;
    let model = flags.model.as_deref().filter(|model| !is_bm25(model));
    let access = if flags.dry_run { Access::DryRun } else { Access::Write };
    let client = &flags.target.open(Needs { model, access })?.client;
    let mut import = |listing: &Listing, out: &mut dyn Write| import_all(flags, client, listing, &mut reader, out);
    if flags.watch {
        return watch::run(flags, listing, out, &mut import);
    }
    match import(&listing, out)? {
        0 => Ok(()),
        count => {
            Err(Failure::Refused(format!("not imported, for the reasons listed: {count} of the rows, pages and files")))
        }
    }
}

/// Returns the number of rows, pages and files that were rejected.
fn import_all(
    flags: &Flags,
    client: &Client,
    listing: &Listing,
    reader: &mut Reader,
    out: &mut dyn Write,
) -> Result<u64, Failure> {
    let progress = Progress::new("KiB imported", listing.files.iter().map(|file| file.size.div_ceil(1024)).sum());
    let mut upload = Upload::begin(client, flags, listing, reader.another(), Report::new(out, progress))?;
    for (source, why) in &listing.unreadable {
        upload.report.reject(source, why)?;
    }
    let outcome = (0..listing.files.len()).try_for_each(|at| import_file(at, reader, &mut upload));
    let outcome =
        outcome.and_then(|()| upload.finish()).and_then(|()| upload.exports.finish(listing, &mut upload.report));
    upload.report.flush()?;
    outcome?;
    upload.report.sum_up(flags, listing)?;
    Ok(upload.report.rejected)
}

/// Imports the file at position `at` of the listing.
fn import_file(at: usize, reader: &mut Reader, upload: &mut Upload) -> Result<(), Failure> {
    let (flags, file) = (upload.flags, &upload.listing.files[at]);
    let source = &file.source;
    if file.is_incidental && !upload.takes_text() {
        return Ok(upload.report.note(source, "it is skipped, because the collection has no model for text")?);
    }
    let is_export = upload.begin_file(at)?;
    let digest = upload.input_digest(at);
    if upload.skip_if_unchanged(at, digest.as_deref()) {
        upload.report.progress.advance(file.size.div_ceil(1024));
        return Ok(());
    }
    let chars_max = upload.passage_chars as usize;
    let (mut drafter, mut document) = (Drafter::new(flags, file, chars_max), Document::new(chars_max));
    let (mut done_kib, rejected) = (0, upload.report.rejected);
    let mut take = |position: u64, place, item| {
        let kib = (position / 1024).max(done_kib);
        upload.report.progress.advance(kib - std::mem::replace(&mut done_kib, kib));
        let drafts = match item {
            Item::Block(block) => {
                document.push(place, block).into_iter().map(|passage| drafter.passage(passage)).collect()
            }
            Item::Fields(fields) => {
                let drafts = document.finish().into_iter().map(|passage| drafter.passage(passage)).collect();
                drafter.fields = fields;
                drafts
            }
            Item::Row(row) => match drafter.row(place, row) {
                Ok(drafts) => drafts,
                Err(Rejection::Faulty(why)) => return upload.reject(at, Some(place), why),
                Err(Rejection::Empty) => {
                    return Ok(upload.report.reject_at(
                        source,
                        place,
                        "it has neither text nor a vector".to_owned(),
                    )?);
                }
            },
            Item::Unreadable(why) => return upload.reject(at, Some(place), why),
            Item::Note(note) => return Ok(upload.report.note_at(source, place, note)?),
        };
        drafts.into_iter().try_for_each(|draft| upload.add(at, draft))
    };
    let (outcome, notes) =
        reader.read(file, flags, &mut |position, place, item| take(position, place, item).map_err(Stop::Import));
    match outcome {
        Ok(()) => document.finish().into_iter().try_for_each(|passage| upload.add(at, drafter.passage(passage)))?,
        Err(Stop::File(why)) => upload.reject(at, None, why)?,
        Err(Stop::Import(failure)) => return Err(failure),
    }
    let points = upload.end_file(at, digest, &notes)?;
    upload.report.notes(source, notes)?;
    if points == 0 && !is_export && upload.report.rejected == rejected {
        upload.report.note(source, "it has no text, so no point was created")?;
    } else if flags.dry_run {
        upload.report.note(source, &format!("{points} point{}", if points == 1 { "" } else { "s" }))?;
    }
    upload.report.progress.advance(file.size.div_ceil(1024) - done_kib);
    Ok(())
}
