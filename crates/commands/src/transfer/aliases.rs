//! Resolves a name to the collections that it stands for.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::Failure;
use crate::client::Client;

/// The collections of each alias of a server.
#[derive(Default)]
pub(crate) struct Aliases(pub(crate) BTreeMap<String, BTreeSet<String>>);

impl Aliases {
    pub(crate) fn of(client: &Client) -> Result<Aliases, Failure> {
        #[derive(Deserialize)]
        struct Listed {
            aliases: Vec<Alias>,
        }
        #[derive(Deserialize)]
        struct Alias {
            alias_name: String,
            collection_name: String,
        }
        let listed: Listed = client.answer(client.http.get(client.at("aliases")))?;
        let mut all = Aliases::default();
        for alias in listed.aliases {
            all.0.entry(alias.alias_name).or_default().insert(alias.collection_name);
        }
        Ok(all)
    }

    /// Takes a collection, an alias, or several of these joined with `|`.
    pub(crate) fn resolve(&self, name: &str) -> BTreeSet<String> {
        name.split('|')
            .flat_map(|one| self.0.get(one).cloned().unwrap_or_else(|| BTreeSet::from([one.to_owned()])))
            .collect()
    }
}

/// Joins names as the API does.
pub(crate) fn joined(names: &BTreeSet<String>) -> String {
    names.iter().map(String::as_str).collect::<Vec<_>>().join("|")
}
