//! Reads settings from their sources, and tells where a wrong one comes from.

use std::fmt;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

use figment::error::{Actual, Kind};
use figment::providers::{Serialized, Yaml};
use figment::value::{Dict, Map, Tag, Value};
use figment::{Figment, Metadata, Profile, Provider};
use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::Config;
use super::check::check;
use super::flags::{Flags, flag_values};
use super::names::{names_in, nearest, variable};

/// Prefix of environment variables that hold settings; a double underscore separates the levels.
pub(super) const ENV_PREFIX: &str = "QUIVER__";
/// The source of their values.
const ENVIRONMENT: &str = "the environment";

/// An invalid configuration. `from` is the source of the value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {why}", path.display())]
    Unreadable { path: PathBuf, why: String },
    /// The file is not YAML.
    #[error("{from} is not valid YAML: {why}")]
    Syntax { from: String, why: String },
    /// There is no such setting. `hint` names the one that may be meant.
    #[error("unknown setting `{key}` in {from}; known here: {known}{hint}")]
    UnknownKey { key: String, from: String, known: String, hint: String },
    /// The value has the wrong type or is out of range.
    #[error("setting `{key}` in {from} is invalid: {why}")]
    Invalid { key: String, from: String, why: String },
}

/// Reads and checks all settings.
pub fn load(flags: &Flags, environment: impl IntoIterator<Item = (String, String)>) -> Result<Config, ConfigError> {
    let mut figment = defaults();
    if let Some(path) = &flags.config {
        let settings = file(path, &figment)?;
        figment = figment.merge(settings);
    }
    let environment = environment_values(environment, &figment);
    figment = figment
        .merge(Settings { from: ENVIRONMENT.to_owned(), values: nested(environment) })
        .merge(Settings { from: "the command line".to_owned(), values: nested(flag_values(flags)) });
    extract(&figment)
}

/// Settings that a program gives to its embedded server.
#[derive(Clone)]
pub enum Source {
    /// The text of a configuration file.
    Yaml(String),
    /// The name of a setting, and its value as an environment variable would have it.
    Value(String, String),
}

/// Reads and checks these settings alone. Later ones override earlier ones.
pub fn load_sources(sources: &[Source]) -> Result<Config, ConfigError> {
    let (mut figment, defaults) = (defaults(), defaults());
    for source in sources {
        let from = "the program's configuration".to_owned();
        figment = figment.merge(match source {
            Source::Yaml(text) => yaml(text, from, &defaults)?,
            Source::Value(key, text) => {
                let value = typed(text, defaults.find_value(key).ok().as_ref());
                checked(nested(vec![(key.clone(), value)]), from, &defaults)?
            }
        });
    }
    extract(&figment)
}

/// Returns every setting with its default.
pub(super) fn defaults() -> Figment {
    Figment::from(Serialized::defaults(Config::default()))
}

fn extract(figment: &Figment) -> Result<Config, ConfigError> {
    let invalid = |key: &str, why| ConfigError::Invalid { key: key.into(), from: origin(figment, key), why };
    // A setting without a default has no known type, so its environment variable is still text.
    let config = figment.extract_lossy().map_err(|error| config_error(error, figment))?;
    // That conversion also takes `yes` or 1 for true, which settings with a default do not allow.
    let [defaults, given] = [&defaults(), figment].map(|values| values.find_value("").unwrap_or(Dict::new().into()));
    for key in defaults.as_dict().into_iter().flat_map(names_in) {
        if let (Some(Value::Bool(..)), Some(found)) = (defaults.find_ref(&key), given.find_ref(&key))
            && found.to_bool().is_none()
        {
            return Err(invalid(&key, format!("expected true or false, found {}", type_of(&found.to_actual()))));
        }
    }
    check(&config).map_err(|(key, why)| invalid(key, why))?;
    Ok(config)
}

/// The settings in a file, which may have none.
fn file(path: &Path, defaults: &Figment) -> Result<Settings, ConfigError> {
    let unreadable = |why: std::io::Error| ConfigError::Unreadable { path: path.into(), why: why.to_string() };
    let text = std::fs::read_to_string(path).map_err(unreadable)?;
    yaml(&text, path.display().to_string(), defaults)
}

fn yaml(text: &str, from: String, defaults: &Figment) -> Result<Settings, ConfigError> {
    // YAML would parse it as null.
    let is_empty = text.split(['\n', '\r']).all(|line| line.trim().is_empty() || line.trim_start().starts_with('#'));
    // The error leaves out the lines of the file, because they may have secrets.
    let Sections(sections) = Yaml::from_str(if is_empty { "{}" } else { text })
        .map_err(|error| ConfigError::Syntax { from: from.clone(), why: error.without_snippet().to_string() })?;
    checked(sections, from, defaults)
}

fn checked(sections: Dict, from: String, defaults: &Figment) -> Result<Settings, ConfigError> {
    match checked_sections(sections, "", defaults) {
        Ok(values) => Ok(Settings { from, values }),
        Err((key, found)) => Err(ConfigError::Invalid { key, from, why: format!("expected a section, found {found}") }),
    }
}

/// What a file has. Of a section that is there twice all settings count: lines may have been added at the end of a file that has
/// every section. figment would take the last one, and lose a key that the first one has.
struct Sections(Dict);

impl<'de> Deserialize<'de> for Sections {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Sections, D::Error> {
        input.deserialize_map(SectionsVisitor)
    }
}

struct SectionsVisitor;

impl<'de> Visitor<'de> for SectionsVisitor {
    type Value = Sections;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Sections, M::Error> {
        let mut sections = Dict::new();
        while let Some((key, value)) = map.next_entry::<String, Value>()? {
            add(&mut sections, key, value);
        }
        Ok(Sections(sections))
    }
}

/// Adds a setting, or those of a section to what is there of it.
fn add(settings: &mut Dict, key: String, value: Value) {
    let value = match (settings.remove(&key), value) {
        (Some(Value::Dict(tag, mut earlier)), Value::Dict(_, later)) => {
            later.into_iter().for_each(|(key, value)| add(&mut earlier, key, value));
            Value::Dict(tag, earlier)
        }
        (Some(earlier @ Value::Dict(..)), Value::Empty(..)) => earlier,
        (_, value) => value,
    };
    settings.insert(key, value);
}

/// Leaves out sections without settings, as where all lines are comments. Fails with the name and type of what should be a
/// section: figment would replace it by settings from the environment. `inside`: the section of `values`, with a dot.
fn checked_sections(values: Dict, inside: &str, defaults: &Figment) -> Result<Dict, (String, &'static str)> {
    let mut checked = Dict::new();
    for (key, value) in values {
        let path = format!("{inside}{key}");
        let is_section = matches!(defaults.find_value(&path), Ok(Value::Dict(..)));
        let value = match value {
            Value::Empty(..) if is_section => continue,
            Value::Dict(tag, inner) if is_section => {
                Value::Dict(tag, checked_sections(inner, &format!("{path}."), defaults)?)
            }
            other if is_section => return Err((path, type_of(&other.to_actual()))),
            setting => setting,
        };
        checked.insert(key, value);
    }
    Ok(checked)
}

/// The settings of one source.
struct Settings {
    from: String,
    values: Dict,
}

impl Provider for Settings {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.from.clone())
    }
    fn data(&self) -> figment::Result<Map<Profile, Dict>> {
        Ok(Profile::Default.collect(self.values.clone()))
    }
}

/// Pairs of setting and value, from the environment or the command line, as a file would have them.
fn nested(values: Vec<(String, Value)>) -> Dict {
    let mut root = Dict::new();
    for (key, value) in values {
        insert(&mut root, &key, value);
    }
    root
}

/// Inserts `a.b = value` in nested form.
fn insert(dict: &mut Dict, key: &str, value: Value) {
    let Some((first, rest)) = key.split_once('.') else {
        dict.insert(key.to_owned(), value);
        return;
    };
    let inner = dict.entry(first.to_owned()).or_insert_with(|| Value::Dict(Tag::Default, Dict::new()));
    // A value where a section should be is kept, so that the type check refuses it.
    if let Value::Dict(_, inner) = inner {
        insert(inner, rest, value);
    }
}

/// The settings in environment variables. A value is parsed as the type of the setting's default, not guessed: the API
/// key `0123` stays a string.
fn environment_values(
    variables: impl IntoIterator<Item = (String, String)>,
    defaults: &Figment,
) -> Vec<(String, Value)> {
    let values = variables.into_iter().filter_map(|(name, text)| {
        let key = name.strip_prefix(ENV_PREFIX)?.to_lowercase().replace("__", ".");
        let value = typed(&text, defaults.find_value(&key).ok().as_ref());
        Some((key, value))
    });
    values.collect()
}

/// Parses a value as the type of `like`; a list in brackets is YAML, as JSON is. Text that does not fit stays a string, which the
/// type check refuses with the setting's name.
fn typed(text: &str, like: Option<&Value>) -> Value {
    match like {
        Some(Value::Num(..)) => match (text.parse::<u64>(), text.parse::<f64>()) {
            (Ok(whole), _) => Value::from(whole),
            (_, Ok(number)) => Value::from(number),
            _ => Value::from(text),
        },
        Some(Value::Array(..)) if is_yaml_list(text) => {
            Yaml::from_str::<Value>(text).unwrap_or_else(|_| Value::from(text))
        }
        Some(Value::Array(..)) => {
            let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
            items.map(Value::from).collect::<Vec<Value>>().into()
        }
        Some(Value::Bool(..)) => text.to_lowercase().parse::<bool>().map_or_else(|_| Value::from(text), Value::from),
        _ => Value::from(text),
    }
}

/// An IPv6 address also begins with a bracket, and may be the first item of a comma-separated list.
fn is_yaml_list(text: &str) -> bool {
    let inside = text.trim_start().strip_prefix('[').and_then(|rest| rest.split([']', '%']).next());
    inside.is_some_and(|inside| inside.parse::<Ipv6Addr>().is_err())
}

/// A list of numbers, or text with commas between them, as environment variables have it.
pub(super) fn device_numbers<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Vec<usize>>, D::Error> {
    let of_text = |text: &str| text.trim().parse::<usize>().ok();
    let of_value = |value: &Value| match value {
        Value::String(_, text) => of_text(text),
        value => value.to_u128().and_then(|number| number.try_into().ok()),
    };
    let numbers: Option<Vec<usize>> = match &<Value as Deserialize>::deserialize(input)? {
        Value::Empty(..) => return Ok(None),
        Value::Array(_, values) => values.iter().map(of_value).collect(),
        Value::String(_, text) => text.split(',').map(of_text).collect(),
        value => of_value(value).map(|number| vec![number]),
    };
    numbers.map(Some).ok_or_else(|| D::Error::custom("expected a list of numbers"))
}

/// A number without a default, or its text, as environment variables have it.
pub fn optional_number<'de, D: Deserializer<'de>, N: TryFrom<u128>>(input: D) -> Result<Option<N>, D::Error> {
    let number = match <Value as Deserialize>::deserialize(input)? {
        Value::Empty(..) => return Ok(None),
        Value::String(_, text) => text.trim().parse().ok(),
        value => value.to_u128(),
    };
    let fitting = number.and_then(|number| N::try_from(number).ok());
    fitting.map(Some).ok_or_else(|| D::Error::custom("expected a whole number"))
}

/// The source of the value of `key`.
fn origin(figment: &Figment, key: &str) -> String {
    // An item of a list has the source of the list.
    let mut keys = std::iter::successors(Some(key), |key| Some(key.rsplit_once('.')?.0));
    keys.find_map(|key| figment.find_metadata(key)).map_or_else(|| "the configuration".into(), metadata_name)
}

fn metadata_name(metadata: &Metadata) -> String {
    match metadata.source {
        // A place in the code.
        Some(_) => "the defaults".to_owned(),
        None => metadata.name.to_string(),
    }
}

/// Converts the first of figment's errors.
fn config_error(error: figment::Error, figment: &Figment) -> ConfigError {
    let path = error.path.join(".");
    let from = origin(figment, &path);
    match error.kind.clone() {
        Kind::UnknownField(field, known) => {
            let key = if path.is_empty() || path.ends_with(&field) { path } else { format!("{path}.{field}") };
            let key = if key.is_empty() { field } else { key };
            // Without a space, all of `api_key:123` is the key.
            let key: String = key.split_inclusive(':').take(1).collect();
            let hint = nearest(&key).filter(|near| *near != key).map_or_else(String::new, |near| {
                let name = if from == ENVIRONMENT { variable(&near) } else { format!("`{near}`") };
                format!("; is {name} meant?")
            });
            ConfigError::UnknownKey { key, from, known: known.join(", "), hint }
        }
        kind => {
            let why = match kind {
                Kind::InvalidType(found, expected) => {
                    format!("expected {}, found {}", in_words(&expected), type_of(&found))
                }
                Kind::InvalidValue(Actual::Unsigned(found), expected) => {
                    format!("{found} is not {}", in_words(&expected))
                }
                Kind::InvalidValue(Actual::Signed(found), expected) => {
                    format!("{found} is not {}", in_words(&expected))
                }
                Kind::UnknownVariant(found, known) => format!("`{found}` is not one of {}", known.join(", ")),
                kind => kind.to_string(),
            };
            ConfigError::Invalid { key: path, from, why }
        }
    }
}

/// An expected type, for people who know none of Rust's.
fn in_words(expected: &str) -> &str {
    match expected {
        "u16" => "a whole number from 0 to 65535",
        "u32" | "u64" | "usize" => "a non-negative whole number",
        "f64" => "a number",
        "a boolean" => "true or false",
        "a sequence" => "a list",
        "path string" => "a path",
        _ if expected.starts_with("struct ") => "a section",
        _ => expected,
    }
}

/// The type of a value, which is not shown itself, as it may be a secret: an API key of digits is an integer if it has no quotes.
fn type_of(value: &Actual) -> &'static str {
    match value {
        Actual::Bool(_) => "a boolean",
        // The last are those of more than 64 bits.
        Actual::Unsigned(_) | Actual::Signed(_) | Actual::Other(_) => "an integer",
        Actual::Float(_) => "a float",
        Actual::Str(_) => "a string",
        Actual::Seq => "a list",
        Actual::Map => "a section",
        _ => "nothing",
    }
}
