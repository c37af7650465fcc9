//! Writes as plain text what documents express by formatting.

pub(super) use crate::import::table::line as table_row;

const BASELINE: &str = "0123456789+-−=()";
const RAISED: &str = "⁰¹²³⁴⁵⁶⁷⁸⁹⁺⁻⁻⁼⁽⁾";
const LOWERED: &str = "₀₁₂₃₄₅₆₇₈₉₊₋₋₌₍₎";
/// These may be raised after a number without being an exponent.
const ORDINAL_ENDINGS: [&str; 10] = ["st", "nd", "rd", "th", "e", "er", "re", "ème", "o", "a"];

/// The kinds of text that several formats leave out on purpose.
pub(super) const HIDDEN: &str = "hidden or deleted text";
pub(super) const MARGINS: &str = "page headers and footers";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Position {
    #[default]
    Baseline,
    Raised,
    Lowered,
}

/// Rewrites the text after `start` so that a superscript or subscript cannot be taken for more digits: 10³ must not become 103.
/// A subscript after a letter is left alone, because people search for H2O.
pub(super) fn mark_position(text: &mut String, start: usize, position: Position) {
    let Some((before, script)) = text.split_at_checked(start) else { return };
    let follows_number = before.ends_with(char::is_numeric) || before.ends_with(['⁄', '/']);
    let (small, mark) = match position {
        Position::Raised => (RAISED, '^'),
        Position::Lowered if follows_number => (LOWERED, '_'),
        _ => return,
    };
    let (script, end) = (script.trim_end(), start + script.trim_end().len());
    let convert = |c: char| small.chars().nth(BASELINE.chars().position(|other| other == c)?);
    let is_exponent = follows_number
        && !ORDINAL_ENDINGS.contains(&script)
        && script.starts_with(|c: char| c.is_alphanumeric() || BASELINE.contains(c));
    let marked = match script.chars().map(convert).collect::<Option<String>>() {
        Some(converted) => converted,
        None if is_exponent && script.chars().count() == 1 => format!("{mark}{script}"),
        None if is_exponent => format!("{mark}({script})"),
        None => return,
    };
    text.replace_range(start..end, &marked);
}

pub(super) fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Removes embedded binary data but not its line ends, and returns whether there was any.
pub(super) fn remove_base64(text: &mut String) -> bool {
    const BYTES_MIN: usize = 200;
    const LINE_BYTES_MIN: usize = 60;
    let (mut kept, mut done, mut start) = (String::new(), 0, 0);
    let mut line_start = 0;
    for (at, byte) in text.bytes().chain(*b" ").enumerate() {
        if byte == b'\n' && at - line_start >= LINE_BYTES_MIN {
            line_start = at + 1;
        } else if !byte.is_ascii_alphanumeric() && !b"+/=".contains(&byte) {
            let run = &text.as_bytes()[start..at];
            let is_often = |test: fn(&u8) -> bool, one_in: usize| {
                run.iter().filter(|byte| test(byte)).count() * one_in > run.len()
            };
            let looks_random = || {
                is_often(u8::is_ascii_uppercase, 5)
                    && is_often(u8::is_ascii_lowercase, 8)
                    && is_often(u8::is_ascii_digit, 50)
            };
            let is_declared = run.len() > 16 && text.as_bytes()[..start].ends_with(b";base64,");
            if is_declared || (run.len() >= BYTES_MIN && looks_random()) {
                kept.extend(std::iter::once(&text[done..start]).chain(text[start..at].matches('\n')));
                done = at;
            }
            (start, line_start) = (at + 1, at + 1);
        }
    }
    text.replace_range(..done, &kept);
    done > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_do_not_change_numbers() {
        for (before, script, position, want) in [
            ("10", "-3 ", Position::Raised, "10⁻³ "),
            ("2", "n+1", Position::Raised, "2^(n+1)"),
            ("1", "st", Position::Raised, "1st"),
            ("101", "2", Position::Lowered, "101₂"),
            ("H", "2", Position::Lowered, "H2"),
        ] {
            let mut text = format!("{before}{script}");
            mark_position(&mut text, before.len(), position);
            assert_eq!(text, want);
        }
    }

    #[test]
    fn base64_is_removed_but_other_long_words_are_not() {
        let mut text = format!("é {} end", ["aB3+xYz/".repeat(8).as_str(); 4].join("\n"));
        assert!(remove_base64(&mut text));
        assert_eq!(text, "é \n\n\n end");
        for word in ["ACGT", "31415", "src/main/java/", "語"] {
            assert!(!remove_base64(&mut word.repeat(100)), "{word}");
        }
    }
}
