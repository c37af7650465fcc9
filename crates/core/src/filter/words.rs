//! Words of texts without a text index: runs of letters and digits, in lower case. In scripts without spaces, any part
//! of a run is a word.

use quiver_text::{composed, is_unspaced, runs};

/// The words of a query's text, lowercased.
pub(super) fn of_query(text: &str) -> Vec<String> {
    runs(&composed(text)).map(str::to_lowercase).collect()
}

/// The words of a query, in any order. A text is read once for all of them: both may be long.
pub struct Words {
    /// Ascending, each once.
    spaced: Vec<String>,
    /// Those of scripts without spaces.
    unspaced: Vec<String>,
}

impl Words {
    pub(super) fn of_query(text: &str) -> Words {
        let (unspaced, mut spaced): (Vec<String>, Vec<String>) =
            of_query(text).into_iter().partition(|word| is_unspaced(word));
        spaced.sort_unstable();
        spaced.dedup();
        Words { spaced, unspaced }
    }

    /// Whether all of them occur in `text`; false if there are none.
    pub(super) fn are_in(&self, text: &str) -> bool {
        let text = &composed(text);
        if !self.unspaced.iter().all(|wanted| text.contains(wanted.as_str())) {
            return false;
        }
        if self.spaced.is_empty() {
            return !self.unspaced.is_empty();
        }
        let mut is_found = vec![false; self.spaced.len()];
        let mut left = is_found.len();
        let is_last = |word: &str| {
            let Some(is_found) = self.place(word).and_then(|place| is_found.get_mut(place)) else { return false };
            left -= usize::from(!std::mem::replace(is_found, true));
            left == 0
        };
        runs(text).any(is_last)
    }

    /// Whether one of them occurs in `text`.
    pub(super) fn is_some_in(&self, text: &str) -> bool {
        let text = &composed(text);
        self.unspaced.iter().any(|wanted| text.contains(wanted.as_str()))
            || runs(text).any(|word| self.place(word).is_some())
    }

    /// The place of `word`, in any case, among those with spaces between them.
    fn place(&self, word: &str) -> Option<usize> {
        if !word.is_ascii() {
            return self.spaced.binary_search(&word.to_lowercase()).ok();
        }
        let lowercase = || word.bytes().map(|letter| letter.to_ascii_lowercase());
        self.spaced.binary_search_by(|wanted| wanted.bytes().cmp(lowercase())).ok()
    }
}

fn has(text: &str, wanted: &str) -> bool {
    if is_unspaced(wanted) { text.contains(wanted) } else { runs(text).any(|word| lowercase_is(word, wanted)) }
}

/// Whether the words of `query` occur in `text` one after another; false for an empty query.
pub(super) fn has_phrase(text: &str, query: &[String]) -> bool {
    let text = &composed(text);
    let last = match query {
        [] => return false,
        [wanted] => return has(text, wanted),
        _ => query.len() - 1,
    };
    // A phrase may begin and end inside a run of a script without spaces.
    let fits = |word: &str, nth: usize, wanted: &str| match is_unspaced(wanted) {
        true if nth == 0 => word.ends_with(wanted),
        true if nth == last => word.starts_with(wanted),
        _ => lowercase_is(word, wanted),
    };
    let mut here = runs(text);
    loop {
        let mut ahead = here.clone();
        if query.iter().enumerate().all(|(nth, wanted)| ahead.next().is_some_and(|word| fits(word, nth, wanted))) {
            return true;
        }
        if here.next().is_none() {
            return false;
        }
    }
}

/// Whether `word` in lower case is `wanted`, which is in lower case.
fn lowercase_is(word: &str, wanted: &str) -> bool {
    if word.is_ascii() { word.eq_ignore_ascii_case(wanted) } else { word.to_lowercase() == wanted }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_split_into_lowercase_words() {
        assert_eq!(
            of_query("Don't stop_me-NOW, 4x4; ÉTÉ straße Σίσυφος!"),
            ["don", "t", "stop", "me", "now", "4x4", "été", "straße", "σίσυφος"]
        );
        assert_eq!(of_query(" _-.,;\u{3000}"), [] as [&str; 0]);
    }

    #[test]
    fn whole_words_match_in_any_case() {
        let text = "The quick BROWN fox; the lazy Дог";
        for (query, all, any, phrase) in [
            ("quick", true, true, true),
            ("qui", false, false, false),
            ("brown, quick", true, true, false),
            ("Quick.Brown", true, true, true),
            ("fox THE", true, true, true),
            ("the the", true, true, false),
            ("lazy дог", true, true, true),
            ("дог quick cat", false, true, false),
            ("lazy дог the", true, true, false),
            ("", false, false, false),
            ("--", false, false, false),
        ] {
            let words = Words::of_query(query);
            assert_eq!(words.are_in(text), all, "all of {query:?}");
            assert_eq!(words.is_some_in(text), any, "any of {query:?}");
            assert_eq!(has_phrase(text, &of_query(query)), phrase, "phrase {query:?}");
        }
    }

    /// Whether each kind of condition finds the text by this query.
    fn is_found(text: &str, query: &str) -> bool {
        let words = Words::of_query(query);
        words.are_in(text) && words.is_some_in(text) && has_phrase(text, &of_query(query))
    }

    /// It would take ten minutes to look for one word after the other.
    #[test]
    fn a_query_and_a_text_may_have_very_many_words() {
        let words: Vec<String> = (0..300_000).map(|number| format!("w{number}")).collect();
        let text: String = words.iter().rev().map(|word| format!("{word} ")).collect();
        let query = words.join(" ");
        assert!(Words::of_query(&query).are_in(&text));
        assert!(!Words::of_query(&format!("{query} x")).are_in(&text));
        assert!(!Words::of_query(&query).is_some_in(&text.replace('w', "x")));
    }

    #[test]
    fn a_text_without_spaces_is_found_by_any_of_its_words() {
        for (text, words, other) in [
            ("日経平均株価が大きく上昇した", "株価 大きく 日経平均 した", "下落"),
            ("昨日iPhone15を買った", "昨日 iphone15 買った を", "iphone 明日"),
            ("ฉันชอบดื่มน้ำมะพร้าว", "ฉัน ดื่ม น้ำ มะพร้าว", "ข้าว"),
        ] {
            for word in words.split(' ') {
                assert!(is_found(text, word), "{word}");
            }
            assert!(Words::of_query(words).are_in(text) && !has_phrase(text, &of_query(words)), "{words}");
            assert!(!Words::of_query(other).is_some_in(text), "{other}");
        }
        let text = "昨日iPhoneを買った";
        assert!(has_phrase(text, &of_query("日 iPhone を買")) && !has_phrase(text, &of_query("昨 iPhone を買")));
    }

    #[test]
    fn composed_and_decomposed_accents_are_equal() {
        let (composed, decomposed) = ("in Zürich", "in Zu\u{308}rich");
        for (text, query) in [(composed, decomposed), (decomposed, composed)] {
            assert!(is_found(text, query));
        }
    }

    #[test]
    fn phrases_match_repeated_words_as_often() {
        assert!(has_phrase("a b a a b c", &of_query("a a b")));
        assert!(!has_phrase("a b a b", &of_query("a a b")));
    }
}
