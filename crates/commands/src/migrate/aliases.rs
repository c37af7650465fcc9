//! Gives the copies the aliases of their sources.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use serde_json::json;

use super::copy::UNFINISHED;
use crate::Failure;
use crate::client::Client;
use crate::points::retrying;
use crate::transfer::aliases::{Aliases, joined};
use crate::transfer::schema;

/// Creates those of the source's aliases whose collections all have a finished copy; `copies` has their new names.
/// Returns what stood in the way of others.
pub(super) fn copy(
    client: &Client,
    of_source: &Aliases,
    copies: &BTreeMap<String, String>,
    overwrite: bool,
    out: &mut dyn Write,
) -> Result<Vec<String>, Failure> {
    let (present, mut problems) = (retrying(|| Aliases::of(client))?, Vec::new());
    for (alias, collections) in &of_source.0 {
        let mut copied: BTreeSet<String> = collections.iter().filter_map(|name| copies.get(name).cloned()).collect();
        if copied.is_empty() || copied.contains(alias) {
            continue;
        }
        // Earlier runs may have copied the other collections. That is a guess, so it never moves an alias.
        let others: BTreeSet<String> = collections.iter().filter(|name| !copies.contains_key(*name)).cloned().collect();
        let all: BTreeSet<String> = &copied | &others;
        let is_finished = |name: &String| {
            schema::info(client, name).is_ok_and(|info| info["config"]["metadata"][UNFINISHED].is_null())
        };
        if !others.is_empty()
            && present.0.get(alias).is_none_or(|known| *known == all)
            && others.iter().all(is_finished)
        {
            writeln!(out, "the alias {alias} also covers {}, which this run has not compared", joined(&others))?;
            copied = all;
        }
        match present.0.get(alias) {
            _ if copied.len() < collections.len() => writeln!(
                out,
                "left out: the alias {alias}, because this run did not copy all of {}",
                joined(collections)
            )?,
            Some(other) if *other == copied => {}
            Some(other) if !overwrite => {
                problems.push(format!("alias {alias} points to {}; `--overwrite` moves it", joined(other)))
            }
            _ => {
                let body = json!({ "actions": [{ "create_alias": { "alias_name": alias, "collection_name": joined(&copied) } }] });
                match retrying(|| client.response(client.http.post(client.at("collections/aliases")).json(&body))) {
                    Err(Failure::Refused(why)) => problems.push(format!("alias {alias}: {why}")),
                    outcome => drop(outcome?),
                }
            }
        }
    }
    Ok(problems)
}
