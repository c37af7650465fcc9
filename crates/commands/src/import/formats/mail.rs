//! Email: single messages and mbox files. The subject is the heading, and the main headers become payload.

use std::io::{BufRead, BufReader, Read};

use mail_parser::{AddressList, Mailbox, MessageParser, MessageRef, PartKind};
use serde_json::{Value, json};

use super::{attachment, html};
use crate::import::input::{Block, Input, Item, Place, Sink, Stop};

/// How deeply forwarded messages may be nested.
const DEPTH_MAX: usize = 16;

pub(super) fn read_message(input: &Input, sink: Sink) -> Result<(), Stop> {
    let mut bytes = input.bytes()?;
    // Old Mac programs end their lines with a carriage return alone.
    if !bytes.contains(&b'\n') {
        bytes.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
    }
    message(input, &bytes, 1, sink)
}

/// Holds one message at a time.
pub(super) fn read_mailbox(input: &Input, sink: Sink) -> Result<(), Stop> {
    let (mut lines, mut line, mut bytes, mut number) = (BufReader::new(input.open()?), Vec::new(), Vec::new(), 0);
    loop {
        line.clear();
        lines.by_ref().take(input.bytes_max() + 1).read_until(b'\n', &mut line)?;
        if !line.is_empty() && !is_separator(&line) {
            bytes.extend(&line[usize::from(line.starts_with(b">From "))..]);
            input.check_size(bytes.len() as u64)?;
        } else if !bytes.trim_ascii().is_empty() {
            number += 1;
            message(input, &std::mem::take(&mut bytes), number, sink)?;
        }
        if line.is_empty() {
            return Ok(());
        }
    }
}

/// Not all programs escape the lines of a text that begin with "From", so the line must also have a weekday and a time.
fn is_separator(line: &[u8]) -> bool {
    let Some(rest) = without_bom(line).strip_prefix(b"From ").map(String::from_utf8_lossy) else { return false };
    let has_day = rest.split([' ', ',']).any(|word| ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"].contains(&word));
    (has_day && rest.contains(':')) || rest.trim_matches(['-', ' ', '\r', '\n']).is_empty()
}

fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

fn message(input: &Input, bytes: &[u8], number: u64, sink: Sink) -> Result<(), Stop> {
    let (place, parsed) =
        (Place::Message(number), MessageParser::default().parse(without_bom(bytes).trim_ascii_start()));
    let Some(message) = parsed.filter(|message| message.headers().has_known()) else {
        return sink(place, Item::Unreadable("it is not an email, because it has no headers".to_owned()));
    };
    let fields = [
        ("from", addresses(message.from())),
        ("to", addresses(message.to())),
        ("cc", addresses(message.cc())),
        ("date", json!(message.date().map(|date| date.to_rfc3339()))),
    ];
    let fields = fields.into_iter().filter(|(_, value)| !value.is_null()).map(|(key, value)| (key.to_owned(), value));
    sink(place, Item::Fields(fields.collect()))?;
    body(input, message.root(), 1, &mut |item| sink(place, item))
}

fn addresses(list: Option<AddressList>) -> Value {
    let text = |one: Mailbox| match (one.name(), one.address()) {
        (Some(name), Some(address)) => format!("{name} <{address}>"),
        (name, address) => name.or(address).unwrap_or_default().to_owned(),
    };
    list.map(|list| list.mailboxes().map(text).collect()).unwrap_or_default()
}

fn body(
    input: &Input,
    message: MessageRef,
    depth: usize,
    take: &mut dyn FnMut(Item) -> Result<(), Stop>,
) -> Result<(), Stop> {
    take(Item::heading(depth, message.subject().unwrap_or_default()))?;
    // The plain alternative may only say that the message is in HTML.
    for part in message.html_body().filter(|part| part.is_text()).chain(message.attachments()) {
        let subtype = part.content_type().and_then(|kind| kind.subtype()).unwrap_or("plain");
        let (text, problems) = part.text_checked().unwrap_or_default();
        if part.has_problems() || !problems.is_empty() || text.contains('\u{fffd}') {
            take(Item::Note("a part of it is not encoded as it claims, so some text may be wrong".to_owned()))?;
        }
        match part.kind() {
            PartKind::Html => html::blocks(input, &text, &mut |_, item| match item {
                Item::Block(Block::Heading(level, text)) => take(Item::heading(DEPTH_MAX + level, text)),
                Item::Block(Block::Title(_)) => Ok(()),
                other => take(other),
            })?,
            PartKind::Text if matches!(subtype, "plain" | "markdown" | "csv") => {
                text.replace("\r\n", "\n").split("\n\n").try_for_each(|text| take(Item::paragraph(text)))?;
            }
            PartKind::Message(forwarded) if depth < DEPTH_MAX => body(input, forwarded, depth + 1, take)?,
            _ => {
                let bytes = if part.is_text() { text.as_bytes().into() } else { part.decoded() };
                attachment::read(input, part.attachment_name().unwrap_or(subtype), &bytes, DEPTH_MAX + 1, take)?;
            }
        }
    }
    Ok(())
}
