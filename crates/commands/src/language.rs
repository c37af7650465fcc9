//! Detects the language of a text. Languages have their English names in lowercase, as in the options of BM25.

use std::collections::HashSet;

use serde_json::Value;
use whatlang::{Lang, Script};

pub(crate) const ENGLISH: &str = "english";
/// Stands for a language without a stemmer and without stopwords.
pub(crate) const NONE: &str = "none";

/// The languages that the server has a stemmer for, each with its ISO 639-1 code.
const STEMMED: &str = "arabic:ar armenian:hy danish:da dutch:nl english:en finnish:fi french:fr german:de greek:el \
    hungarian:hu italian:it norwegian:no portuguese:pt romanian:ro russian:ru spanish:es swedish:sv tamil:ta turkish:tr";
/// These are written without spaces between words.
const UNSPACED: &str = "burmese:my chinese:zh japanese:ja khmer:km lao:lo thai:th";
const OTHERS: &str = "afrikaans:af azerbaijani:az basque:eu belarusian:be bengali:bn bulgarian:bg catalan:ca croatian:hr \
    czech:cs estonian:et hebrew:he hindi:hi indonesian:id kazakh:kk korean:ko latvian:lv lithuanian:lt nepali:ne \
    persian:fa polish:pl slovak:sk slovene:sl tagalog:tl tajik:tg ukrainian:uk urdu:ur vietnamese:vi";

/// The percentage of stopwords that confirms a confident guess, and a doubtful one.
const STOPWORDS_IF_SURE: usize = 8;
const STOPWORDS_IF_UNSURE: usize = 25;

fn entries(list: &'static str) -> impl Iterator<Item = (&'static str, &'static str)> {
    list.split(' ').filter_map(|entry| entry.split_once(':'))
}

/// The name and the code of a language that is given by either.
fn entry(given: &str) -> Option<(&'static str, &'static str)> {
    [STEMMED, UNSPACED, OTHERS].into_iter().flat_map(entries).find(|(name, code)| *name == given || *code == given)
}

pub(crate) fn has_stemmer(language: &str) -> bool {
    entries(STEMMED).any(|(name, _)| name == language)
}

pub(crate) fn is_unspaced(language: &str) -> bool {
    entries(UNSPACED).any(|(name, _)| name == language)
}

/// Parses a name or a code.
pub(crate) fn parse(given: &str) -> Result<String, String> {
    let given = given.trim().to_lowercase();
    match entry(&given) {
        Some((name, _)) => Ok(name.to_owned()),
        None if given == NONE || Lang::all().iter().any(|language| name_of(*language) == given) => Ok(given),
        None => Err("the language is unknown; give a name such as `german`, a code such as `de`, or `none`".to_owned()),
    }
}

/// The languages that these options of BM25 name.
pub(crate) fn of_options(options: &Value) -> Vec<String> {
    let named = &options["language"];
    let names = named.as_array().map_or(std::slice::from_ref(named), Vec::as_slice).iter().filter_map(Value::as_str);
    names.map(|name| parse(name).unwrap_or_else(|_| name.to_owned())).collect()
}

fn name_of(language: Lang) -> String {
    match language {
        Lang::Cmn => "chinese".to_owned(),
        Lang::Nob => "norwegian".to_owned(),
        other => other.eng_name().to_lowercase(),
    }
}

/// Returns `None` if the text does not show its language.
pub(crate) fn detect(text: &str) -> Option<String> {
    // Technical texts in other scripts have many Latin names and commands, which would outvote their own letters.
    let other_script = text.replace(|c: char| c.is_ascii(), " ");
    let is_frequent = text.bytes().filter(|byte| !byte.is_ascii()).count() * 3 > text.len();
    let is_latin = !is_frequent || whatlang::detect_script(&other_script).is_none_or(|script| script == Script::Latin);
    let text = if is_latin { text } else { &other_script };
    let guess = whatlang::detect(text)?;
    let name = name_of(guess.lang());
    if !is_latin && (guess.is_reliable() || is_unspaced(&name)) {
        return Some(name);
    }
    // Source code, names and short texts resemble some language by chance, but they lack its stopwords.
    let (stopwords, text) = (stop_words::lookup(entry(&name)?.1)?, text.to_lowercase());
    let words = text.split_whitespace().map(|word| word.trim_end_matches([',', '.', '?', '!']));
    let words: HashSet<&str> = words.filter(|word| word.chars().count() > 1).collect();
    let found = stopwords.iter().filter(|word| words.contains(**word)).count();
    let percent_min = if guess.is_reliable() { STOPWORDS_IF_SURE } else { STOPWORDS_IF_UNSURE };
    (found >= 2 && found * 100 >= words.len() * percent_min).then_some(name)
}
