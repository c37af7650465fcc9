//! Knows how families of models expect queries and passages to be marked, where neither their files nor their endpoints say so.

use std::path::Path;

use crate::{ModelSettings, Source};

/// Both arrays are indexed by [`crate::Purpose`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Convention {
    Prefixes([&'static str; 2]),
    /// The name and the values of a field in the requests to an endpoint.
    Parameter(&'static str, [&'static str; 2]),
}

pub(crate) const E5: [&str; 2] = ["query: ", "passage: "];
const SEARCH_INSTRUCTION: &str = "Represent this sentence for searching relevant passages: ";
const QWEN_INSTRUCTION: &str =
    "Instruct: Given a web search query, retrieve relevant passages that answer the query\nQuery:";

/// Recognizes a model by its name at its source, or else by the name that the settings give it.
pub(crate) fn of(settings: &ModelSettings) -> Option<Convention> {
    let (mut names, is_endpoint) = match &settings.source {
        Source::Hub { repository, .. } => (vec![repository.clone()], false),
        Source::Endpoint { model, .. } => (vec![model.clone()], true),
        Source::Folder(path) => (names_of(path), false),
    };
    names.push(settings.name.clone());
    let applies = |convention: &Convention| is_endpoint || matches!(convention, Convention::Prefixes(_));
    names.iter().find_map(|name| by_name(name)).filter(applies)
}

/// Returns the name of a directory, that of its repository if it is in Hugging Face's cache, and the one in its model card.
fn names_of(directory: &Path) -> Vec<String> {
    let parts = directory.iter().rev().map(|part| part.to_string_lossy().into_owned()).enumerate();
    let mut names: Vec<_> =
        parts.filter(|(at, part)| *at == 0 || part.starts_with("models--")).map(|(_, part)| part).collect();
    let card = std::fs::read_to_string(directory.join("README.md")).unwrap_or_default();
    names.extend(card.split_once("model-index:\n- name:").and_then(|(_, rest)| rest.lines().next()).map(str::to_owned));
    names
}

fn by_name(name: &str) -> Option<Convention> {
    let words: Vec<String> = name.split(|c: char| !c.is_ascii_alphanumeric()).map(str::to_lowercase).collect();
    let spaced = format!(" {} ", words.join(" "));
    let has = |phrases: &[&str]| phrases.iter().any(|phrase| spaced.contains(&format!(" {phrase} ")));
    Some(match () {
        () if has(&["e5 small", "e5 base", "e5 large"]) && !has(&["instruct"]) => Convention::Prefixes(E5),
        () if has(&["nomic embed text"]) => Convention::Prefixes(["search_query: ", "search_document: "]),
        () if has(&["embeddinggemma"]) => {
            Convention::Prefixes(["task: search result | query: ", "title: none | text: "])
        }
        () if has(&["arctic embed2"]) || (has(&["arctic embed"]) && has(&["v2"])) => Convention::Prefixes([E5[0], ""]),
        () if has(&["arctic embed", "mxbai embed large"]) => Convention::Prefixes([SEARCH_INSTRUCTION, ""]),
        () if has(&["qwen3 embedding"]) => Convention::Prefixes([QWEN_INSTRUCTION, ""]),
        () if is_voyage(name) => Convention::Parameter("input_type", ["query", "document"]),
        () if has(&["jina embeddings v3", "jina embeddings v4"]) => {
            Convention::Parameter("task", ["retrieval.query", "retrieval.passage"])
        }
        () => return None,
    })
}

/// Gateways, which put the provider before the name, do not take Voyage's parameters.
pub(crate) fn is_voyage(model: &str) -> bool {
    model.starts_with("voyage-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_are_recognized_by_whole_words() {
        for name in ["intfloat/multilingual-e5-large", "e5_small_v2", "jeffh/intfloat-e5-base-v2:f16"] {
            assert_eq!(by_name(name), Some(Convention::Prefixes(E5)), "{name}");
        }
        for name in ["multilingual-e5-large-instruct", "e5-mistral-7b", "bge5-small", "nomic-embed-vision", "e5"] {
            assert_eq!(by_name(name), None, "{name}");
        }
    }

    #[test]
    fn only_the_directories_that_name_a_model_count() {
        assert_eq!(names_of(Path::new("/e5-small/models--a--b/snapshots/1f")), ["1f", "models--a--b"]);
    }
}
