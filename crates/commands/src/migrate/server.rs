//! A server of the protocol as a source. Nothing is written to it, but shards that were cold are offloaded again.

use serde_json::Value;

use super::Flags;
use super::searches::Search;
use super::source::{Schema, Sink, Source};
use crate::Failure;
use crate::client::{Client, Connection};
use crate::points::{Points, retrying};
use crate::transfer::aliases::Aliases;
use crate::transfer::parts::Part;
use crate::transfer::reader::{Reader, Total};

/// The environment variable with the source's API key.
const KEY_VARIABLE: &str = "QUIVER_FROM_API_KEY";

pub(super) struct Server {
    client: Client,
}

struct Collection {
    client: Client,
    name: String,
    /// Each schema begins a new reading.
    reader: Option<Reader>,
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
            timeout: flags.target.connection.timeout,
        };
        Client::with_proxy(&connection).map(|client| Server { client }).map_err(of_source)
    }

    pub(super) fn collections(&self) -> Result<Vec<Box<dyn Source>>, Failure> {
        let listed: Value =
            self.client.answer(self.client.http.get(self.client.at("collections"))).map_err(of_source)?;
        let names = listed["collections"].as_array().into_iter().flatten().filter_map(|one| one["name"].as_str());
        Ok(names
            .map(|name| Box::new(Collection { client: self.client.clone(), name: name.to_owned(), reader: None }) as _)
            .collect())
    }

    pub(super) fn aliases(&self) -> Result<Aliases, Failure> {
        retrying(|| Aliases::of(&self.client)).map_err(of_source)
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
        let schema = Schema::of(&self.client, &self.name).map_err(of_source)?;
        self.reader = Some(Reader::new(&self.client, &self.name, &schema, None).map_err(of_source)?);
        Ok(schema)
    }

    fn read(&mut self, part: &Part, batch: usize, sink: Sink) -> Result<(), Failure> {
        self.reader.as_mut().ok_or_else(no_schema)?.read(part, batch, true, sink).map_err(of_source)
    }

    fn finish(&mut self) -> Result<(Total, Option<String>), Failure> {
        self.reader.take().ok_or_else(no_schema)?.finish().map_err(of_source)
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

fn no_schema() -> Failure {
    Failure::Refused("the settings of the source must be read before its points".to_owned())
}
