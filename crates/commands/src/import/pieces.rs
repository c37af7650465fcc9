//! Divides a long text, at the end of a paragraph or a sentence if possible.

/// Where a long paragraph is divided, the best first.
const BREAKS: [&[&str]; 4] =
    [&["\n\n"], &[". ", ".\n", "? ", "?\n", "! ", "!\n", "。", "？", "！"], &["\n"], &[" ", "\t"]];

pub(super) fn count_lines(text: &str) -> u64 {
    text.matches('\n').count() as u64
}

/// Parts of at most `chars_max` characters, each with the number of lines before it.
pub(super) fn pieces(text: &str, chars_max: usize) -> Vec<(u64, &str)> {
    let (mut pieces, mut rest, mut lines) = (Vec::new(), text.trim_end(), 0);
    while !rest.is_empty() {
        let (blank, begun) = rest.split_at(rest.len() - rest.trim_start().len());
        let end = begun.char_indices().nth(chars_max).map_or(begun.len(), |(limit, _)| {
            let last = |mark: &&str| begun[..limit].rfind(mark).map(|at| at + mark.len());
            BREAKS
                .iter()
                .find_map(|marks| marks.iter().filter_map(last).max().filter(|end| *end > limit / 3))
                .unwrap_or(limit)
        });
        lines += count_lines(blank);
        pieces.push((lines, begun[..end].trim_end()));
        lines += count_lines(&begun[..end]);
        rest = &begun[end..];
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_paragraph_is_divided_after_a_sentence() {
        assert_eq!(pieces("One two\nthree. Four five\nsix.", 20), [(0, "One two\nthree."), (1, "Four five\nsix.")]);
    }
}
