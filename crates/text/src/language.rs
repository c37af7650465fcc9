//! Stopwords and stemmers by the protocol's names of languages.

use std::borrow::Cow;
use std::panic::{self, UnwindSafe};

use rust_stemmers::{Algorithm, Stemmer};

/// Stopwords of a language, if there is a list: NLTK's, and for Japanese that of stopwords-iso.
pub(super) fn stopwords(language: &str) -> Option<&'static [&'static str]> {
    match code(language)? {
        // The protocol has no stopwords of these languages.
        "uk" | "hy" => None,
        code => stop_words::lookup(code),
    }
}

/// A Snowball stemmer.
pub(super) struct WordStemmer(Stemmer);

impl WordStemmer {
    pub(super) fn stem<'a>(&self, word: &'a str) -> Cow<'a, str> {
        /// No language has longer words, and some stemmers take quadratic time.
        const BYTES_MAX: usize = 1 << 10;
        if word.len() > BYTES_MAX { Cow::Borrowed(word) } else { stem_or_word(word, |word| self.0.stem(word)) }
    }
}

/// The stem of `word`, or the word itself if the stemmer panics: log entries are applied through here, so a panic would
/// stop the shard on every replica, and again after each restart.
fn stem_or_word<'a>(word: &'a str, stem: impl FnOnce(&'a str) -> Cow<'a, str> + UnwindSafe) -> Cow<'a, str> {
    panic::catch_unwind(move || stem(word)).unwrap_or(Cow::Borrowed(word))
}

/// The Snowball stemmer of a language, if there is one.
pub(super) fn stemmer(language: &str) -> Option<WordStemmer> {
    let algorithm = match code(language)? {
        "ar" => Algorithm::Arabic,
        "hy" => Algorithm::Armenian,
        "da" => Algorithm::Danish,
        "nl" => Algorithm::Dutch,
        "en" => Algorithm::English,
        "fi" => Algorithm::Finnish,
        "fr" => Algorithm::French,
        "de" => Algorithm::German,
        "el" => Algorithm::Greek,
        "hu" => Algorithm::Hungarian,
        "it" => Algorithm::Italian,
        "no" => Algorithm::Norwegian,
        "pt" => Algorithm::Portuguese,
        "ro" => Algorithm::Romanian,
        "ru" => Algorithm::Russian,
        "es" => Algorithm::Spanish,
        "sv" => Algorithm::Swedish,
        "ta" => Algorithm::Tamil,
        "tr" => Algorithm::Turkish,
        _ => return None,
    };
    Some(WordStemmer(Stemmer::create(algorithm)))
}

/// The protocol's name of a language that is given by a name or a code.
pub(super) fn name(language: &str) -> Option<&'static str> {
    let of_language = code(language)?;
    CODES.iter().find(|(_, code)| *code == of_language).map(|(name, _)| *name)
}

/// ISO 639-1, from a name as the protocol spells it or from the code itself.
fn code(language: &str) -> Option<&'static str> {
    CODES.iter().find(|(name, code)| name.eq_ignore_ascii_case(language) || *code == language).map(|(_, code)| *code)
}

/// The first name of a code is the protocol's.
const CODES: [(&str, &str); 39] = [
    ("albanian", "sq"),
    ("arabic", "ar"),
    ("armenian", "hy"),
    ("azerbaijani", "az"),
    ("basque", "eu"),
    ("belarusian", "be"),
    ("bengali", "bn"),
    ("catalan", "ca"),
    ("chinese", "zh"),
    ("danish", "da"),
    ("dutch", "nl"),
    ("english", "en"),
    ("finnish", "fi"),
    ("french", "fr"),
    ("german", "de"),
    ("greek", "el"),
    ("hebrew", "he"),
    ("hinglish", "hinglish"),
    ("hi-en", "hinglish"),
    ("hungarian", "hu"),
    ("indonesian", "id"),
    ("italian", "it"),
    ("japanese", "ja"),
    ("jp", "ja"),
    ("kazakh", "kk"),
    ("nepali", "ne"),
    ("norwegian", "no"),
    ("portuguese", "pt"),
    ("romanian", "ro"),
    ("russian", "ru"),
    ("slovene", "sl"),
    ("slovenian", "sl"),
    ("spanish", "es"),
    ("swedish", "sv"),
    ("tajik", "tg"),
    ("tamil", "ta"),
    ("turkish", "tr"),
    ("ukrainian", "uk"),
    ("uzbek", "uz"),
];

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Endings of words, and letters that the stemmers' rules look at.
    const ENDINGS: [(&str, &str); 19] = [
        ("arabic", "ال وال ون ين ات ها كم ية تما است ء أ"),
        ("armenian", "ներ ում ության ական եց վել այի ից ու"),
        ("danish", "erne heden else løst ig ende s ere"),
        ("dutch", "heden lijk ingen baar en tje aa ene ë i y"),
        ("english", "ing ational fulness ies ed ly y ement ' 's"),
        ("finnish", "ssa lla ksi mme ista jen kaan eja ää i"),
        ("french", "issements ations euses ité ions ment é û i qu y"),
        ("german", "ungen heit lich ß ern igkeit ue ens ü u y"),
        ("greek", "ισα ίσα ετε αναιρ αντίθ αγαμε ουσε ιζα ικα αδεσ τατοσ αν εστερ ς"),
        ("hungarian", "ban okat éé nként ságok ul ei ött cs"),
        ("italian", "amente azioni ità gliela ando ebbero ivo i qu"),
        ("norwegian", "hetene ede ert elig slov s vt ene"),
        ("portuguese", "amentos ções idade ávamos lhe ê iram logia ã"),
        ("romanian", "ului ităţi ească ându iile âţi ator iune u i"),
        ("russian", "ость ейшими вшись ами ыва ться ний ё и"),
        ("spanish", "amiento yendo selas ación ábamos gü idad mente"),
        ("swedish", "heterna ande fullt löst arne lig s else"),
        ("tamil", "ங்கள் க்க ல்லை தான் உடைய கிற இல் ம் வ"),
        ("turkish", "ları mız dan ydı ki sınız ce ğı n"),
    ];

    /// A language and a word that is made of its endings.
    fn any_word() -> impl Strategy<Value = (&'static str, String)> {
        prop::sample::select(ENDINGS.to_vec()).prop_flat_map(|(language, endings)| {
            let endings: Vec<&str> = endings.split(' ').collect();
            let word = prop::collection::vec(prop::sample::select(endings), 1..6).prop_map(|parts| parts.concat());
            (Just(language), word)
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn stemmers_take_any_word((language, word) in any_word()) {
            let WordStemmer(stemmer) = stemmer(language).unwrap();
            stemmer.stem(&word);
        }
    }

    #[test]
    fn a_word_that_cannot_be_stemmed_stays_as_it_is() {
        assert_eq!(stem_or_word("word", |_| panic!("a rule went wrong")), "word");
        let greek = stemmer("greek").unwrap();
        let long = "αναιρέτε".repeat(1_000);
        assert_eq!(greek.stem(&long), long);
    }

    #[test]
    fn a_language_may_be_given_by_its_code() {
        for (given, known) in [
            ("en", "english"),
            ("English", "english"),
            ("ja", "japanese"),
            ("jp", "japanese"),
            ("hi-en", "hinglish"),
            ("sl", "slovene"),
        ] {
            assert_eq!((name(given), stopwords(given)), (Some(known), stopwords(known)), "{given}");
        }
        assert_eq!(name("klingon"), None);
    }

    /// The library once panicked on `ισαίσα`, `αντίθετε` and `αναιρέτε`.
    #[test]
    fn greek_words_have_stems() {
        let greek = stemmer("greek").unwrap();
        for (word, stem) in [("ισαίσα", "ισα"), ("αντίθετε", "αντιθετ"), ("αναιρέτε", "αναιρετ")]
        {
            assert_eq!(greek.stem(word), stem, "{word}");
        }
    }
}
