//! Subtitles in the formats SubRip and WebVTT. Cues are joined into sentences, whose place is the second at which they begin.

use std::mem;

use super::inline::one_line;
use crate::import::decode;
use crate::import::input::{Input, Item, Place, Sink, Stop};

/// A paragraph also ends after a pause or at this length, because automatic captions have no punctuation.
const PAUSE_SECONDS: u64 = 5;
const PARAGRAPH_BYTES: usize = 300;
const TAGS: [&str; 10] = ["b", "c", "font", "i", "lang", "ruby", "rt", "s", "u", "v"];
const ENTITIES: [(&str, &str); 8] = [
    ("&lt;", "<"),
    ("&gt;", ">"),
    ("&nbsp;", " "),
    ("&lrm;", ""),
    ("&rlm;", ""),
    ("&quot;", "\""),
    ("&#39;", "'"),
    ("&amp;", "&"),
];

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let source = decode::text(input)?.replace('\u{a0}', " ");
    let lines: Vec<&str> = source.lines().map(|line| line.trim_start_matches('\u{feff}').trim()).collect();
    let is_webvtt = source.trim_start().starts_with("WEBVTT");
    if !is_webvtt && !source.trim().is_empty() && !lines.iter().any(|line| timing(line).is_some()) {
        return Err(Stop::file(
            "it has no line such as `00:00:01,000 --> 00:00:04,000`; `--format text` reads it as text",
        ));
    }
    // Captions that time each word scroll up, so each line is in several cues.
    let scrolls = source.contains("><c>");
    let (mut paragraph, mut previous, mut first) = (String::new(), String::new(), 0);
    let (mut start, mut end, mut is_spoken) = (0, 0, !is_webvtt);
    for (at, line) in lines.iter().enumerate() {
        let begins_block = at == 0 || lines[at - 1].is_empty();
        let is_number = line.bytes().all(|byte| byte.is_ascii_digit());
        let precedes_timing =
            lines[at + 1..].iter().take(2).find(|next| !next.is_empty()).and_then(|next| timing(next));
        let is_identifier = precedes_timing.is_some()
            && if is_webvtt {
                begins_block && !lines[at + 1].is_empty()
            } else {
                is_number && (begins_block || !lines[at + 1].is_empty())
            };
        if let Some(times) = timing(line) {
            let has_ended = paragraph.trim_end_matches([' ', '"', '”']).ends_with(['.', '?', '!', '。', '？', '！']);
            if has_ended || paragraph.len() >= PARAGRAPH_BYTES || times.0.saturating_sub(end) >= PAUSE_SECONDS {
                sink(Place::Second(first), Item::paragraph(one_line(&mem::take(&mut paragraph))))?;
            }
            ((start, end), is_spoken) = (times, true);
        } else if is_webvtt && begins_block && matches!(line.split(' ').next(), Some("NOTE" | "STYLE" | "REGION")) {
            input.omit("comments and styles of subtitles");
            is_spoken = false;
        } else if is_spoken && !is_identifier && !line.is_empty() {
            let text = without_markup(line);
            if !(scrolls && text == previous) {
                first = if paragraph.is_empty() { start } else { first };
                paragraph.extend([&text, " "]);
            }
            previous = text;
        }
    }
    sink(Place::Second(first), Item::paragraph(one_line(&paragraph)))
}

/// The seconds at which a cue begins and ends, from a line such as `01:02.500 --> 01:04.000 align:start`.
fn timing(line: &str) -> Option<(u64, u64)> {
    let seconds = |time: &str| {
        let whole = time.split_whitespace().next()?.split([',', '.']).next().filter(|whole| whole.contains(':'))?;
        whole.split(':').take(3).try_fold(0, |sum, part| Some(sum * 60 + u64::from(part.parse::<u32>().ok()?)))
    };
    let (start, end) = line.split_once("-->")?;
    seconds(start).zip(seconds(end))
}

/// Removes the tags for styles and positions, and puts the name of a voice before its words.
fn without_markup(line: &str) -> String {
    let (mut text, mut rest) = (String::new(), line);
    while let Some(at) = rest.find(['<', '{']) {
        text += &rest[..at];
        let (open, after) = rest[at..].split_at(1);
        let is_markup = |tag: &str| {
            let name = tag.trim_start_matches('/').split(['.', ' ']).next().unwrap_or_default();
            let is_time = name.contains(':') && name.starts_with(|c: char| c.is_ascii_digit());
            is_time || tag.starts_with('\\') || TAGS.iter().any(|known| known.eq_ignore_ascii_case(name))
        };
        match after.split_once(if open == "<" { '>' } else { '}' }).filter(|(tag, _)| is_markup(tag)) {
            Some((tag, after)) => {
                if let Some((_, voice)) = tag.strip_prefix('v').and_then(|tag| tag.split_once(' ')) {
                    text.extend([voice, ": "]);
                }
                rest = after;
            }
            None => (text, rest) = (text + open, after),
        }
    }
    one_line(&ENTITIES.iter().fold(text + rest, |text, (entity, plain)| text.replace(entity, plain)))
}
