//! Keeps the text of documents from controlling a terminal.

/// Whether a terminal may take the character as a command, or change the direction of the text after it.
pub(crate) fn is_command(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// The text on one line and without commands. It has as many characters as before.
pub(crate) fn printable(text: &str) -> String {
    let replaced = |c: char| if c.is_whitespace() { ' ' } else { char::REPLACEMENT_CHARACTER };
    text.chars().map(|c| if is_command(c) { replaced(c) } else { c }).collect()
}
