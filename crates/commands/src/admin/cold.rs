//! `quiver cold` and `quiver fork`.

use std::io::Write;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::Failure;
use crate::client::{Client, Connection};

/// The arguments of `quiver cold`.
#[derive(Debug, clap::Args)]
pub struct ColdFlags {
    #[command(flatten)]
    connection: Connection,
    #[command(subcommand)]
    command: ColdCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ColdCommand {
    /// Move shards to the archive, and free their memory and disk space
    Offload(Selection),
    /// Load cold shards from the archive before requests need them
    Wake(Selection),
    /// Check that the archive has all images that the cluster needs
    Check,
}

#[derive(Debug, clap::Args)]
struct Selection {
    /// Name of the collection
    collection: String,
    /// Shard keys; write a string that consists of digits in double quotes, as '"42"' [default: all shards]
    shard_keys: Vec<String>,
}

/// The arguments of `quiver fork`.
#[derive(Debug, clap::Args)]
pub struct ForkFlags {
    #[command(flatten)]
    connection: Connection,
    /// Collection to fork
    source: String,
    /// Name of the new collection
    name: String,
}

#[derive(Deserialize)]
struct Check {
    images_count: u64,
    image_bytes: u64,
    missing: Vec<Missing>,
}

#[derive(Deserialize)]
struct Missing {
    object: String,
    collection: String,
    shard_key: Option<Value>,
}

/// Converts shard keys from the command line to JSON. Digits are a number unless they are in double quotes.
pub(super) fn parsed_keys(keys: &[String]) -> Value {
    let key = |text: &String| {
        let parsed = serde_json::from_str::<Value>(text).ok();
        parsed.filter(|key| key.is_u64() || key.is_string()).unwrap_or_else(|| text.as_str().into())
    };
    keys.iter().map(key).collect()
}

impl Selection {
    fn post(&self, client: &Client, timeout_s: u64, action: &str) -> Result<(), Failure> {
        let keys = (!self.shard_keys.is_empty()).then(|| parsed_keys(&self.shard_keys));
        let url = format!("{}?timeout={timeout_s}", client.at_collection(&self.collection, action));
        client.answer::<bool>(client.http.post(url).json(&json!({ "shard_keys": keys }))).map(drop)
    }

    fn described(&self) -> String {
        match self.shard_keys.as_slice() {
            [] => format!("all shards of {}", self.collection),
            keys => format!("the shards of {} in {}", keys.join(", "), self.collection),
        }
    }
}

/// Runs `quiver cold`.
pub fn run_cold(flags: &ColdFlags, out: &mut dyn Write) -> Result<(), Failure> {
    let (client, timeout_s) = (Client::new(&flags.connection)?, flags.connection.timeout);
    match &flags.command {
        ColdCommand::Offload(selection) => {
            selection.post(&client, timeout_s, "offload")?;
            writeln!(out, "{} are cold", selection.described())?;
        }
        ColdCommand::Wake(selection) => {
            selection.post(&client, timeout_s, "wake")?;
            writeln!(out, "{} are active", selection.described())?;
        }
        ColdCommand::Check => {
            let check: Check = client.answer(client.http.get(client.at("backups/images")))?;
            for Missing { object, collection, shard_key } in &check.missing {
                let key = shard_key.as_ref().map_or_else(String::new, |key| format!(", shard key {key}"));
                writeln!(out, "missing: {object} (collection {collection}{key})")?;
            }
            if !check.missing.is_empty() {
                return Err(Failure::Refused("the archive does not have all images".to_owned()));
            }
            let megabytes = check.image_bytes as f64 / 1e6;
            writeln!(out, "the archive has all {} images, with {megabytes:.1} MB", check.images_count)?;
        }
    }
    Ok(())
}

/// Runs `quiver fork`.
pub fn run_fork(flags: &ForkFlags, out: &mut dyn Write) -> Result<(), Failure> {
    let (client, ForkFlags { connection, source, name }) = (Client::new(&flags.connection)?, flags);
    let url = format!("{}?timeout={}", client.at_collection(name, ""), connection.timeout);
    client
        .answer::<bool>(client.http.put(url).json(&json!({ "init_from": { "collection": source, "fork": true } })))?;
    Ok(writeln!(out, "{name} is a fork of {source}")?)
}
