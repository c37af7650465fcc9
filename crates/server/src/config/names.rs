//! The names of all settings, and which of them a misspelt one is near.

use figment::value::Dict;
use strsim::damerau_levenshtein;

use super::load::{ENV_PREFIX, defaults};

/// The names of all settings in a section, such as `service.http_port`.
pub(super) fn names_in(section: &Dict) -> Vec<String> {
    let names = section.iter().flat_map(|(name, value)| match value.as_dict() {
        Some(inner) => names_in(inner).into_iter().map(|inner| format!("{name}.{inner}")).collect(),
        None => vec![name.clone()],
    });
    names.collect()
}

/// The setting whose name is nearest, if one is near. The section may be missing, and anything stand between the words.
pub(crate) fn nearest(misspelt: &str) -> Option<String> {
    let settings = defaults().find_value("").ok()?;
    let misspelt = letters(misspelt);
    let distance = |name: &str| damerau_levenshtein(&letters(name), &misspelt);
    let names = names_in(settings.as_dict()?).into_iter().map(|name| {
        let without_section = name.split_once('.').map_or(usize::MAX, |(_, rest)| distance(rest));
        (distance(&name).min(without_section), name)
    });
    names.min().filter(|(distance, _)| 4 * distance <= misspelt.len()).map(|(_, name)| name)
}

fn letters(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_lowercase()).collect()
}

/// The environment variable of a setting.
pub(crate) fn variable(setting: &str) -> String {
    format!("{ENV_PREFIX}{}", setting.to_uppercase().replace('.', "__"))
}
