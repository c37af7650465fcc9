//! Aliases, lists of names, and renaming.

use std::collections::BTreeSet;
use std::sync::Arc;

use quiver_model::collection::{AliasAction, NAME_SEPARATOR, NAMES_MAX};

use super::MetaState;
use crate::command::{ChangeError, MetaChange, MetaOutcome};

fn split(list: &str) -> impl Iterator<Item = &str> {
    list.split(NAME_SEPARATOR)
}

fn once_each<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut seen = BTreeSet::new();
    names.filter(|name| seen.insert(*name)).collect()
}

fn joined(names: &[&str]) -> String {
    names.join(&NAME_SEPARATOR.to_string())
}

impl MetaState {
    /// Pairs of alias and collection, ordered by alias. An alias of several collections has a pair for each.
    pub fn aliases(&self) -> impl Iterator<Item = (&str, &str)> {
        self.aliases.iter().flat_map(|(alias, list)| split(list).map(|collection| (alias.as_str(), collection)))
    }

    /// Whether it is a list of names, or an alias of several collections.
    pub fn names_several(&self, name: &str) -> bool {
        self.resolve(name).contains(NAME_SEPARATOR)
    }

    /// The collections that a name, an alias or a list of these stands for, each once. They need not exist.
    pub fn own_names<'a>(&'a self, list: &'a str) -> Vec<&'a str> {
        once_each(split(list).flat_map(|name| split(self.resolve(name))))
    }

    /// Whether a collection or an alias has this name, or a copy is going to have it.
    pub fn has_name(&self, name: &str) -> bool {
        self.check_free(name).is_err()
    }

    /// Fails if a new collection cannot have this name.
    pub(super) fn check_free(&self, name: &str) -> Result<(), ChangeError> {
        self.check_no_collection(name)?;
        match self.aliases.contains_key(name) {
            true => Err(ChangeError::NameTaken { name: name.to_owned() }),
            false => Ok(()),
        }
    }

    fn check_no_collection(&self, name: &str) -> Result<(), ChangeError> {
        match self.collections.contains(name) || self.source_of_copy(name).is_some() {
            true => Err(ChangeError::CollectionExists { name: name.to_owned() }),
            false => Ok(()),
        }
    }

    /// Applies all actions in order, or none.
    pub(super) fn update_aliases(&mut self, actions: Vec<AliasAction>) -> MetaOutcome {
        let mut changed = self.clone();
        actions.into_iter().try_for_each(|action| changed.change_alias(action))?;
        *self = changed;
        Ok(MetaChange::AliasesUpdated)
    }

    fn change_alias(&mut self, action: AliasAction) -> Result<(), ChangeError> {
        match action {
            AliasAction::Create { alias, collection } => {
                let names = once_each(split(&collection));
                if let Some(name) = names.iter().find(|name| !self.collections.contains(name)) {
                    return Err(ChangeError::CollectionNotFound { name: (*name).to_owned() });
                }
                if names.len() > NAMES_MAX {
                    return Err(ChangeError::TooManyCollections);
                }
                self.check_no_collection(&alias)?;
                self.aliases.insert(alias, joined(&names));
            }
            // In the protocol, deleting an unknown alias is not an error.
            AliasAction::Delete { alias } => _ = self.aliases.remove(&alias),
            AliasAction::Rename { from, to } => {
                self.check_no_collection(&to)?;
                let collection = self.aliases.remove(&from).ok_or(ChangeError::AliasNotFound { alias: from })?;
                self.aliases.insert(to, collection);
            }
            AliasAction::RenameCollection { from, to } => {
                self.check_free(&to)?;
                let missing = || ChangeError::CollectionNotFound { name: from.clone() };
                let mut collection = self.collections.remove(&from).ok_or_else(missing)?;
                self.replace_in_aliases(&from, Some(&to));
                Arc::make_mut(&mut collection).name = to;
                self.collections.insert(collection);
            }
        }
        Ok(())
    }

    /// Lets the aliases of a collection lead to another name, or no longer to it. One that then leads nowhere is deleted.
    pub(super) fn replace_in_aliases(&mut self, old: &str, new: Option<&str>) {
        self.aliases.retain(|_, list| {
            if split(list).any(|name| name == old) {
                let names: Vec<&str> =
                    split(list).filter_map(|name| if name == old { new } else { Some(name) }).collect();
                *list = joined(&names);
            }
            !list.is_empty()
        });
    }
}
