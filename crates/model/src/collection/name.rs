//! Names of collections.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A collection's checked name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CollectionName(String);

/// A collection name of a wrong length, or with a forbidden character.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// Not 1 to 255 characters long.
    #[error("a name must have 1 to {max} characters, this one has {length}")]
    Length { length: usize, max: usize },
    /// Holds one of `< > : " / \ | ? *`, NUL or 0x1F.
    #[error("a name may not contain {0:?}")]
    Character(char),
}

const NAME_CHARS_MAX: usize = 255;
const NAME_CHARS_FORBIDDEN: [char; 11] = ['<', '>', ':', '"', '/', '\\', '|', '?', '*', '\0', '\u{1F}'];

/// Stands between the names of a list of collections. No name has it.
pub const NAME_SEPARATOR: char = '|';
/// Collections in a list, and behind an alias.
pub const NAMES_MAX: usize = 256;

/// NUL is forbidden in names.
const RESTORING: &str = "\0restoring-";

impl CollectionName {
    /// Checks length and characters.
    pub fn new(name: &str) -> Result<CollectionName, NameError> {
        let length = name.chars().count();
        if length == 0 || length > NAME_CHARS_MAX {
            return Err(NameError::Length { length, max: NAME_CHARS_MAX });
        }
        match name.chars().find(|c| NAME_CHARS_FORBIDDEN.contains(c)) {
            Some(c) => Err(NameError::Character(c)),
            None => Ok(CollectionName(name.to_owned())),
        }
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name of a collection that is still being restored from a snapshot. Clients cannot use such a name, and it is
    /// never listed.
    pub fn restoring(token: &str) -> CollectionName {
        CollectionName(format!("{RESTORING}{token}"))
    }

    /// Whether `name` is a [`CollectionName::restoring`] whose token begins with `token_start`.
    pub fn is_restoring_by(name: &str, token_start: &str) -> bool {
        name.strip_prefix(RESTORING).is_some_and(|token| token.starts_with(token_start))
    }

    /// Whether `name` is a [`CollectionName::restoring`].
    pub fn is_restoring(name: &str) -> bool {
        name.starts_with(RESTORING)
    }
}

impl fmt::Display for CollectionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
