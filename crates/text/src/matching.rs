//! Finds the words of a text condition in a text. Filters ask whether they occur, and highlights ask where.
//!
//! Without a text index, a word is a run of letters and digits in any case. In scripts without spaces, it is any part of a run.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashSet, VecDeque};
use std::ops::{ControlFlow, Range};

use super::words::range_in;
use super::{FuzzyWord, Tokenizer, composed, is_unspaced, runs};

/// Returns the words of a text on a field without a text index.
pub fn lowercase_words(text: &str) -> Vec<String> {
    runs(&composed(text)).map(str::to_lowercase).collect()
}

/// The distinct words of a query, in any order. A text is read once for all of them, because both may be long.
pub struct Words {
    /// They are sorted.
    spaced: Vec<String>,
    /// Those of scripts without spaces.
    unspaced: Vec<String>,
}

impl Words {
    pub fn of_query(text: &str) -> Words {
        let mut words = BTreeSet::new();
        runs(&composed(text)).for_each(|run| _ = words.insert(run.to_lowercase()));
        let (unspaced, spaced) = words.into_iter().partition(|word| is_unspaced(word));
        Words { spaced, unspaced }
    }

    /// Looks up a word in any case among those with spaces between them.
    fn get(&self, word: &str) -> Option<&str> {
        let lowercase = || word.bytes().map(|letter| letter.to_ascii_lowercase());
        let place = match word.is_ascii() {
            true => self.spaced.binary_search_by(|wanted| wanted.bytes().cmp(lowercase())),
            false => self.spaced.binary_search(&word.to_lowercase()),
        };
        self.spaced.get(place.ok()?).map(String::as_str)
    }
}

/// What a text condition looks for. It consists of *terms*, which are words, tokens or one whole phrase.
#[derive(Clone, Copy)]
pub enum Pattern<'a> {
    Words(&'a Words),
    /// The result of [`lowercase_words`].
    Phrase(&'a [String]),
    Tokens(&'a Tokenizer, &'a HashSet<String>),
    TokenPhrase(&'a Tokenizer, &'a [String]),
    /// Words that may have typos, or tokens if there is a tokenizer.
    Fuzzy(Option<&'a Tokenizer>, &'a [FuzzyWord]),
    /// The exact beginning of a text.
    Prefix(&'a str),
    /// An exact part of a text.
    Substring(&'a str),
}

impl<'a> Pattern<'a> {
    /// Returns whether a text has one of the terms.
    pub fn is_some_in(self, text: &str) -> bool {
        self.find(&self.normalized(text), &mut |_, _| ControlFlow::Break(())).is_break()
    }

    /// Returns whether a text has all terms, and false if there are none.
    pub fn is_all_in(self, text: &str) -> bool {
        let count = match self {
            Pattern::Words(words) => words.spaced.len() + words.unspaced.len(),
            Pattern::Tokens(_, tokens) => tokens.len(),
            Pattern::Fuzzy(_, words) => HashSet::<&str>::from_iter(words.iter().map(FuzzyWord::as_str)).len(),
            Pattern::Phrase(_) | Pattern::TokenPhrase(..) | Pattern::Prefix(_) | Pattern::Substring(_) => 1,
        };
        if count <= 1 { self.is_some_in(text) } else { self.terms_in(text, count).len() == count }
    }

    /// Returns the distinct terms that a text has. It stops reading once it has found `enough`.
    pub fn terms_in(self, text: &str, enough: usize) -> HashSet<&'a str> {
        let mut found = HashSet::new();
        let _ = self.find(&self.normalized(text), &mut |term, _| {
            found.insert(term);
            if found.len() < enough { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        found
    }

    /// Returns a text in the Unicode form that [`Pattern::find`] expects.
    pub(super) fn normalized(self, text: &str) -> Cow<'_, str> {
        match self {
            Pattern::Tokens(tokenizer, _) | Pattern::TokenPhrase(tokenizer, _) | Pattern::Fuzzy(Some(tokenizer), _) => {
                tokenizer.normalized(text)
            }
            Pattern::Words(_) | Pattern::Phrase(_) | Pattern::Fuzzy(None, _) => composed(text),
            Pattern::Prefix(_) | Pattern::Substring(_) => Cow::Borrowed(text),
        }
    }

    /// Passes each occurrence of a term in a normalized text to `visit`, with its range of bytes.
    pub(super) fn find(
        self,
        text: &str,
        visit: &mut dyn FnMut(&'a str, Range<usize>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let anywhere = |term: &'a str| text.match_indices(term).map(move |(at, _)| (term, at..at + term.len()));
        let mut visit = |(term, range)| visit(term, range);
        match self {
            Pattern::Words(words) => {
                words.unspaced.iter().flat_map(|word| anywhere(word)).try_for_each(&mut visit)?;
                runs(text).filter_map(|run| Some((words.get(run)?, range_in(text, run)))).try_for_each(visit)
            }
            Pattern::Phrase([]) | Pattern::TokenPhrase(_, []) => ControlFlow::Continue(()),
            Pattern::Prefix(part) if !part.is_empty() && text.starts_with(part) => visit((part, 0..part.len())),
            Pattern::Prefix(_) | Pattern::Substring("") => ControlFlow::Continue(()),
            Pattern::Substring(part) => anywhere(part).try_for_each(visit),
            Pattern::Phrase([word]) if is_unspaced(word) => anywhere(word).try_for_each(visit),
            Pattern::Phrase(phrase @ [first, ..]) => {
                let mut here = runs(text);
                loop {
                    if let Some(range) = phrase_at(text, here.clone(), phrase) {
                        visit((first, range))?;
                    }
                    if here.next().is_none() {
                        return ControlFlow::Continue(());
                    }
                }
            }
            Pattern::Tokens(tokenizer, wanted) => each_token(Some(tokenizer), text, |token, range| {
                wanted.get(&token).into_iter().try_for_each(|term| visit((term, range.clone())))
            }),
            Pattern::TokenPhrase(tokenizer, phrase @ [first, ..]) => {
                let mut last = VecDeque::new();
                each_token(Some(tokenizer), text, |token, range| {
                    if last.len() == phrase.len() {
                        last.pop_front();
                    }
                    last.push_back((token, range.start));
                    match last.iter().map(|(token, _)| token).eq(phrase) {
                        true => visit((first, last[0].1..range.end)),
                        false => ControlFlow::Continue(()),
                    }
                })
            }
            Pattern::Fuzzy(tokenizer, words) => {
                let (parts, words): (Vec<_>, Vec<_>) =
                    words.iter().partition(|word| tokenizer.is_none() && is_unspaced(word.as_str()));
                parts.into_iter().flat_map(|part| anywhere(part.as_str())).try_for_each(&mut visit)?;
                each_token(tokenizer, text, |token, range| {
                    let mut similar = words.iter().copied().filter(|word| word.matches(&token));
                    similar.try_for_each(|word| visit((word.as_str(), range.clone())))
                })
            }
        }
    }
}

/// Passes the tokens of a normalized text to `visit` until that breaks. Without a tokenizer, they are its words in lower case.
fn each_token(
    tokenizer: Option<&Tokenizer>,
    text: &str,
    mut visit: impl FnMut(String, Range<usize>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let Some(tokenizer) = tokenizer else {
        return runs(text).try_for_each(|run| visit(run.to_lowercase(), range_in(text, run)));
    };
    let mut flow = ControlFlow::Continue(());
    tokenizer.scan(text, |token, range| {
        if flow.is_continue() {
            flow = visit(token, range);
        }
    });
    flow
}

/// Returns the range of a phrase if it begins with the first of `runs`. In a script without spaces, it may begin and end inside a run.
fn phrase_at<'t>(text: &str, mut runs: impl Iterator<Item = &'t str>, phrase: &[String]) -> Option<Range<usize>> {
    let mut found: Option<Range<usize>> = None;
    for (nth, wanted) in phrase.iter().enumerate() {
        let run = runs.next()?;
        let Range { mut start, mut end } = range_in(text, run);
        match is_unspaced(wanted) {
            true if nth == 0 => start += run.strip_suffix(wanted.as_str())?.len(),
            true if nth == phrase.len() - 1 => end -= run.strip_prefix(wanted.as_str())?.len(),
            _ if lowercase_is(run, wanted) => {}
            _ => return None,
        }
        found = Some(found.map_or(start, |found| found.start)..end);
    }
    found
}

/// Returns whether `word` in lower case is `wanted`, which is in lower case.
fn lowercase_is(word: &str, wanted: &str) -> bool {
    if word.is_ascii() { word.eq_ignore_ascii_case(wanted) } else { word.to_lowercase() == wanted }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has_phrase(text: &str, query: &[String]) -> bool {
        Pattern::Phrase(query).is_some_in(text)
    }

    #[test]
    fn a_text_is_split_into_lowercase_words() {
        assert_eq!(
            lowercase_words("Don't stop_me-NOW, 4x4; ÉTÉ straße Σίσυφος!"),
            ["don", "t", "stop", "me", "now", "4x4", "été", "straße", "σίσυφος"]
        );
        assert_eq!(lowercase_words(" _-.,;\u{3000}"), [] as [&str; 0]);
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
            assert_eq!(Pattern::Words(&words).is_all_in(text), all, "all of {query:?}");
            assert_eq!(Pattern::Words(&words).is_some_in(text), any, "any of {query:?}");
            assert_eq!(has_phrase(text, &lowercase_words(query)), phrase, "phrase {query:?}");
        }
    }

    /// Whether each kind of condition finds the text by this query.
    fn is_found(text: &str, query: &str) -> bool {
        let words = Words::of_query(query);
        Pattern::Words(&words).is_all_in(text)
            && Pattern::Words(&words).is_some_in(text)
            && has_phrase(text, &lowercase_words(query))
    }

    /// It would take ten minutes to look for one word after the other.
    #[test]
    fn a_query_and_a_text_may_have_very_many_words() {
        let words: Vec<String> = (0..300_000).map(|number| format!("w{number}")).collect();
        let text: String = words.iter().rev().map(|word| format!("{word} ")).collect();
        let query = words.join(" ");
        assert!(Pattern::Words(&Words::of_query(&query)).is_all_in(&text));
        assert!(!Pattern::Words(&Words::of_query(&format!("{query} x"))).is_all_in(&text));
        assert!(!Pattern::Words(&Words::of_query(&query)).is_some_in(&text.replace('w', "x")));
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
            assert!(
                Pattern::Words(&Words::of_query(words)).is_all_in(text) && !has_phrase(text, &lowercase_words(words)),
                "{words}"
            );
            assert!(!Pattern::Words(&Words::of_query(other)).is_some_in(text), "{other}");
        }
        let text = "昨日iPhoneを買った";
        assert!(
            has_phrase(text, &lowercase_words("日 iPhone を買"))
                && !has_phrase(text, &lowercase_words("昨 iPhone を買"))
        );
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
        assert!(has_phrase("a b a a b c", &lowercase_words("a a b")));
        assert!(!has_phrase("a b a b", &lowercase_words("a a b")));
    }
}
