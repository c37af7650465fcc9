//! `quiver import`: makes points of documents, tables and files of vectors. docs/import.md describes it.
//!
//! Modules are in reading order.

mod flags;
mod files;
mod input;
mod decode;
mod passages;
mod formats;
mod draft;
mod collection;
mod report;
mod upload;

pub use flags::Flags;

use std::io::Write;

use crate::Failure;
use crate::client::Client;
use crate::progress::Progress;
use draft::{Drafter, Rejection};
use files::Listing;
use input::{Input, Item, Stop};
use passages::Splitter;
use report::Report;
use upload::Upload;

/// Runs the command. If something was not taken, it fails after it has imported the rest.
pub fn run(flags: &Flags, out: &mut dyn Write) -> Result<(), Failure> {
    let client = Client::new(&flags.connection)?;
    let listing = Listing::new(flags)?;
    let mut upload = Upload::begin(&client, flags, &listing, Report::new(out))?;
    for (source, why) in &listing.unreadable {
        upload.report.reject(source, why)?;
    }
    let progress = Progress::new("KiB imported", listing.files.iter().map(|file| file.size.div_ceil(1024)).sum());
    let mut files = listing.files.iter().enumerate();
    let outcome = files.try_for_each(|(at, file)| import(&Input::new(file, flags), at, &mut upload, &progress));
    let outcome = outcome.and_then(|()| upload.finish());
    drop(progress);
    let report = &mut upload.report;
    report.flush()?;
    outcome?;
    if !listing.skipped.is_empty() {
        let endings: Vec<_> = listing.skipped.iter().map(|(ending, count)| format!("{count} .{ending}")).collect();
        report.line(&format!("files of other formats are skipped: {}", endings.join(", ")))?;
    }
    report.sum_up(&flags.collection)?;
    match report.rejected {
        0 => Ok(()),
        count => {
            Err(Failure::Refused(format!("not taken, for the reasons listed: {count} of the rows, pages and files")))
        }
    }
}

/// Imports the file at position `at` of the listing.
fn import(input: &Input, at: usize, upload: &mut Upload, progress: &Progress) -> Result<(), Failure> {
    let source = &input.file.source;
    let mut drafter = Drafter::new(input.flags, source);
    let mut splitter = Splitter::new(input.flags.passage_chars as usize);
    let mut done_kib = 0;
    let outcome = formats::read(input, &mut |place, item| {
        let kib = (input.position() / 1024).max(done_kib);
        progress.advance(kib - std::mem::replace(&mut done_kib, kib));
        let drafts = match item {
            Item::Paragraph { heading, text } => {
                Ok(splitter.push(place, &heading, &text).into_iter().map(|passage| drafter.passage(passage)).collect())
            }
            Item::Row(row) => drafter.row(place, row),
            Item::Unreadable(why) => Err(Rejection::Faulty(why)),
        };
        let outcome = match drafts {
            Ok(drafts) => drafts.into_iter().try_for_each(|draft| upload.add(at, draft)),
            Err(Rejection::Faulty(why)) => upload.reject(at, Some(place), why),
            Err(Rejection::Empty) => upload
                .report
                .reject_at(source, place, "it has neither text nor a vector".to_owned())
                .map_err(Failure::from),
        };
        outcome.map_err(Stop::Import)
    });
    match outcome {
        Ok(()) => splitter.finish().into_iter().try_for_each(|passage| upload.add(at, drafter.passage(passage)))?,
        Err(Stop::File(why)) => upload.reject(at, None, why)?,
        Err(Stop::Import(failure)) => return Err(failure),
    }
    for note in input.notes.take() {
        upload.report.line(&format!("{}: {note}", source.shown.display()))?;
    }
    progress.advance(input.file.size.div_ceil(1024) - done_kib);
    Ok(())
}
