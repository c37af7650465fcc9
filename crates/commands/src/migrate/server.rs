//! A server of the protocol as a source. Only routes that every such server has are called, and none that writes.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Flags;
use super::searches::Search;
use super::source::{Schema, Sink, Source};
use crate::Failure;
use crate::client::{Client, Connection};
use crate::points::{Points, retrying};

/// The environment variable with the source's API key.
const KEY_VARIABLE: &str = "QUIVER_FROM_API_KEY";

pub(super) struct Server {
    client: Client,
}

struct Collection {
    client: Client,
    name: String,
}

impl Server {
    pub(super) fn new(flags: &Flags) -> Result<Server, Failure> {
        if flags.from.contains('@') {
            return Err(Failure::Refused(
                "`--from` takes no user or password; pass a key with `--from-api-key`".into(),
            ));
        }
        // Never none: the client would then send the target's key, from the environment.
        let key = flags.from_api_key.clone().or_else(|| std::env::var(KEY_VARIABLE).ok()).unwrap_or_default();
        let connection = Connection {
            url: flags.from.clone(),
            api_key: Some(key),
            ca_cert: flags.from_ca_cert.clone(),
            cert: None,
            timeout: flags.connection.timeout,
        };
        Client::with_proxy(&connection).map(|client| Server { client }).map_err(of_source)
    }

    pub(super) fn collections(&self) -> Result<Vec<Box<dyn Source>>, Failure> {
        let listed: Value =
            self.client.answer(self.client.http.get(self.client.at("collections"))).map_err(of_source)?;
        let names = listed["collections"].as_array().into_iter().flatten().filter_map(|one| one["name"].as_str());
        Ok(names.map(|name| Box::new(Collection { client: self.client.clone(), name: name.to_owned() }) as _).collect())
    }

    pub(super) fn aliases(&self) -> Result<BTreeMap<String, String>, Failure> {
        aliases(&self.client).map_err(of_source)
    }
}

impl Source for Collection {
    fn name(&self) -> &str {
        &self.name
    }

    fn origin(&self) -> String {
        self.client.at_collection(&self.name, "")
    }

    fn schema(&mut self) -> Result<Schema, Failure> {
        describe(&self.client, &self.name).map_err(of_source)
    }

    fn read(&mut self, shard_key: Option<&Value>, batch: usize, sink: Sink) -> Result<(), Failure> {
        let request = json!({ "limit": batch, "with_payload": true, "with_vector": true, "shard_key": shard_key });
        let mut pages = Points { client: &self.client, collection: &self.name }.pages(request);
        pages.try_for_each(|page| page.map_err(of_source)?.points.into_iter().try_for_each(&mut *sink))
    }

    fn search(&mut self, search: &Search) -> Result<Option<Vec<f64>>, Failure> {
        search.run(Points { client: &self.client, collection: &self.name }).map(Some).map_err(of_source)
    }
}

/// The advice of a failure names the flags of the target; this names those of the source.
fn of_source(failure: Failure) -> Failure {
    let flags = [
        ("`--url`", "`--from`"),
        ("`--api-key`", "`--from-api-key`"),
        ("`--ca-cert", "`--from-ca-cert"),
        ("QUIVER__SERVICE__API_KEY", KEY_VARIABLE),
    ];
    let text = flags.iter().fold(failure.to_string(), |text, (target, source)| text.replace(target, source));
    Failure::Refused(format!("the source: {text}"))
}

pub(super) fn get<T: DeserializeOwned>(client: &Client, url: &str) -> Result<T, Failure> {
    retrying(|| client.answer(client.http.get(url)))
}

/// The collection of each alias.
pub(super) fn aliases(client: &Client) -> Result<BTreeMap<String, String>, Failure> {
    #[derive(Deserialize)]
    struct Aliases {
        aliases: Vec<Alias>,
    }
    #[derive(Deserialize)]
    struct Alias {
        alias_name: String,
        collection_name: String,
    }
    let Aliases { aliases } = get(client, &client.at("aliases"))?;
    Ok(aliases.into_iter().map(|alias| (alias.alias_name, alias.collection_name)).collect())
}

pub(super) fn describe(client: &Client, name: &str) -> Result<Schema, Failure> {
    let info: Value = get(client, &client.at_collection(name, ""))?;
    let (Some(config), Some(params)) = (info["config"].as_object(), info["config"]["params"].as_object()) else {
        return Err(Failure::Refused(format!("the info of {name} has no `config.params`")));
    };
    // A request has the members of `params` beside the others, and spells one of these differently.
    let members = config.iter().filter(|(name, _)| *name != "params").chain(params);
    let renamed = |name: &String| name.replace("optimizer_config", "optimizers_config");
    let settings: Value = members.map(|(name, value)| (renamed(name), value.clone())).collect();
    let index = |(field, index): (&String, &Value)| {
        (field.clone(), index[if index["params"].is_object() { "params" } else { "data_type" }].clone())
    };
    Ok(Schema {
        indexes: info["payload_schema"].as_object().into_iter().flatten().map(index).collect(),
        shard_keys: (settings["sharding_method"] == "custom").then(|| shard_keys(client, name)).transpose()?,
        points: info["points_count"].as_u64().unwrap_or(0),
        settings,
        notes: Vec::new(),
    })
}

/// By the list of replicas, which older servers have, too, and which tells how many shards a key has.
fn shard_keys(client: &Client, name: &str) -> Result<Vec<(Value, u64)>, Failure> {
    let cluster: Value = get(client, &client.at_collection(name, "cluster"))?;
    let replicas =
        ["local_shards", "remote_shards"].into_iter().filter_map(|place| cluster[place].as_array()).flatten();
    let shards: BTreeMap<_, _> = replicas.map(|one| (one["shard_id"].as_u64(), &one["shard_key"])).collect();
    let mut keys: Vec<(Value, u64)> = Vec::new();
    for key in shards.into_values().filter(|key| !key.is_null()) {
        match keys.iter_mut().find(|(known, _)| known == key) {
            Some((_, shards)) => *shards += 1,
            None => keys.push((key.clone(), 1)),
        }
    }
    Ok(keys)
}
