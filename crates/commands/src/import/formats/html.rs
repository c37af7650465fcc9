//! HTML: the text that a reader sees, without navigation, scripts and styles.

use std::mem;

use html5gum::{DefaultEmitter, Token, Tokenizer};

use super::Lines;
use crate::import::decode;
use crate::import::input::{Input, Item, Place, Sink, Stop};
use crate::import::passages::Outline;

/// Elements whose content is left out.
const SKIPPED: [&str; 9] = ["script", "style", "template", "noscript", "nav", "footer", "svg", "select", "iframe"];
/// Elements whose tags end a paragraph, besides the headings.
const BLOCKS: &str = "address article aside blockquote body caption dd details div dl dt fieldset figcaption figure \
    form header hr li main ol p pre section summary table title tr ul";

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let source = decode::text(input)?;
    paragraphs(&source, &mut Outline::default(), &mut |offset, line, paragraph| {
        input.reached(offset, source.len());
        sink(Place::Line(line), paragraph)
    })
}

/// Calls `take` with the offset, the line and the text of each paragraph.
pub(super) fn paragraphs(
    source: &str,
    outline: &mut Outline,
    take: &mut dyn FnMut(usize, u64, Item) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let mut emitter = DefaultEmitter::<usize>::new_with_span();
    emitter.naively_switch_states(true);
    let (mut lines, mut text, mut start) = (Lines::new(source), String::new(), 0);
    // The element that is being skipped, and how many of its kind are open.
    let mut skipped: Option<(String, usize)> = None;
    let (mut level, mut is_preformatted) = (None, false);
    let end = Token::EndTag(html5gum::EndTag { name: b"body".to_vec().into(), ..Default::default() });
    for token in Tokenizer::new_with_emitter(source, emitter).flatten().chain([end]) {
        let (name, opens, is_empty) = match token {
            Token::StartTag(tag) => (tag.name, true, tag.self_closing),
            Token::EndTag(tag) => (tag.name, false, false),
            Token::String(words) if skipped.is_none() => {
                if text.trim().is_empty() {
                    let raw = source.get(words.span.start..).unwrap_or_default();
                    start = source.len() - raw.trim_start().len();
                }
                let words = String::from_utf8_lossy(&words);
                text.push_str(&if is_preformatted { words.into_owned() } else { words.replace('\n', " ") });
                continue;
            }
            _ => continue,
        };
        let name = String::from_utf8_lossy(&name);
        if let Some((element, depth)) = &mut skipped {
            if *element == name && !is_empty {
                *depth = if opens { *depth + 1 } else { *depth - 1 };
            }
            if skipped.take_if(|(_, depth)| *depth == 0 || name == "body").is_none() {
                continue;
            }
        }
        // The title stands for a page's first heading until there is one.
        let heading = ["title", "h1", "h2", "h3", "h4", "h5", "h6"].iter().position(|tag| *tag == name);
        if heading.is_some() || level.is_none() && BLOCKS.split(' ').any(|block| block == name) || name == "body" {
            let text = if is_preformatted { mem::take(&mut text) } else { collapsed(&mem::take(&mut text)) };
            match level {
                Some(level) => outline.enter(level, &text),
                None if text.trim().is_empty() => {}
                None => {
                    let text = text.trim().to_owned();
                    take(start, lines.at(start), Item::Paragraph { heading: outline.heading(), text })?;
                }
            }
            level = heading.filter(|_| opens).map(|level| level.max(1));
        }
        match &*name {
            "pre" => is_preformatted = opens,
            "br" => text.push('\n'),
            // A heading that was never closed.
            "p" if level.is_some() && !text.trim().is_empty() => {
                outline.enter(level.take().unwrap_or(1), &mem::take(&mut text))
            }
            "td" | "th" if opens && !text.trim().is_empty() => text.push_str(" | "),
            name if opens && !is_empty && SKIPPED.contains(&name) => skipped = Some((name.to_owned(), 1)),
            _ => {}
        }
    }
    Ok(())
}

/// One space between words; `<br>` has left the only line ends.
fn collapsed(text: &str) -> String {
    text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect::<Vec<_>>().join("\n")
}
