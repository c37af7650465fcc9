//! Turns JSON as people and Python write it into valid JSON with the same lines.

use std::borrow::Cow;

use super::rows::exact_number;
use crate::import::input::Input;

/// Removes comments and trailing commas, replaces `NaN` and `Infinity` by null, and quotes the fields that have more digits than
/// a number can hold.
pub(super) fn repaired<'a>(text: &'a str, input: &Input) -> Cow<'a, str> {
    let (mut repaired, mut done, mut at, mut previous) = (String::new(), 0, 0, "");
    for token in tokens(text) {
        let (start, end) = (at, at + token.len());
        let is_long_number =
            || token.len() > 17 && token.bytes().all(|byte| byte.is_ascii_digit() || b"-.".contains(&byte));
        let replacement = match token {
            "NaN" | "Infinity" | "-Infinity" => {
                input.note("NaN and infinite values are left out".to_owned());
                Some("null".to_owned())
            }
            "," if matches!(tokens(&text[end..]).find(|next| is_content(next)), Some("]" | "}")) => {
                Some(" ".to_owned())
            }
            _ if is_comment(token) => {
                input.omit("JSON comments");
                Some(token.matches('\n').collect())
            }
            _ if previous == ":" && is_long_number() && exact_number(token).is_none() => {
                input.note("numbers that would lose digits are stored as text".to_owned());
                Some(format!("\"{token}\""))
            }
            _ => None,
        };
        if let Some(replacement) = replacement {
            repaired.extend([&text[done..start], &replacement]);
            done = end;
        }
        (at, previous) = (end, if is_content(token) { token } else { previous });
    }
    if done == 0 { text.into() } else { (repaired + &text[done..]).into() }
}

fn is_comment(token: &str) -> bool {
    token.starts_with("//") || token.starts_with("/*")
}

fn is_content(token: &str) -> bool {
    !is_comment(token) && !token.starts_with(char::is_whitespace)
}

/// Splits a text into strings, comments, words and single characters.
fn tokens(mut rest: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.');
        let mut is_escaped = false;
        let is_closing = |byte: &u8| {
            let was_escaped = is_escaped;
            is_escaped = !was_escaped && *byte == b'\\';
            !was_escaped && *byte == b'"'
        };
        let len = match rest.as_bytes() {
            [b'"', inner @ ..] => inner.iter().position(is_closing).map_or(rest.len(), |at| at + 2),
            [b'/', b'/', ..] => rest.find('\n').unwrap_or(rest.len()),
            [b'/', b'*', ..] => rest.find("*/").map_or(rest.len(), |at| at + 2),
            _ => rest.bytes().take_while(is_word).count().max(rest.chars().next()?.len_utf8()),
        };
        let token;
        (token, rest) = rest.split_at(len);
        Some(token)
    })
}
