//! Maps ranges in the normalized form of a text back to the text.

use std::borrow::Cow;
use std::ops::Range;

use unicode_normalization::char::is_combining_mark;

/// The places at which normalization treats both sides separately. Each is a byte of the normalized text and a character of the original.
pub(super) struct Positions(Vec<(usize, usize)>);

impl Positions {
    pub(super) fn new<'a>(text: &'a str, normalized: impl Fn(&'a str) -> Cow<'a, str>) -> Positions {
        let (mut places, mut bytes, mut from) = (vec![(0, 0)], 0, 0);
        let form = |range: Range<usize>| normalized(text.get(range).unwrap_or_default());
        let letters = text.char_indices().enumerate().skip(1).filter(|(_, (_, letter))| !is_combining_mark(*letter));
        for (nth, (at, letter)) in letters {
            let before = form(from..at);
            // Korean letters and halfwidth kana combine although they are no marks.
            if letter.is_ascii()
                || form(from..at + letter.len_utf8()).starts_with(&*before)
                || at - from > CLUSTER_BYTES_MAX
            {
                (bytes, from) = (bytes + before.len(), at);
                places.push((bytes, nth));
            }
        }
        places.push((usize::MAX, text.chars().count()));
        Positions(places)
    }

    /// Returns the characters of the original that these bytes of the normalized text come from.
    pub(super) fn chars(&self, bytes: Range<usize>) -> Range<usize> {
        let start = self.0.partition_point(|(at, _)| *at <= bytes.start) - 1;
        self.0[start].1..self.0[self.0.partition_point(|(at, _)| *at < bytes.end)].1
    }
}

/// No real letter has more bytes with its marks. Without a limit, a crafted text would take quadratic time.
const CLUSTER_BYTES_MAX: usize = 128;
