//! Sets up the collection that receives a copy.

use reqwest::Method;
use serde_json::{Value, json};

use super::differences::is_unset;
use super::parts::Part;
use super::schema::Schema;
use crate::Failure;
use crate::client::Client;
use crate::export::settings::{MODELS, PREFIXES};
use crate::points::retrying;

/// These settings follow after the points. Strict mode would hinder the copying, a TTL would overwrite `_written_at`, a server
/// without an archive refuses an idle time, and only an update can set the last two.
const LATE: [&str; 5] =
    ["strict_mode_config", "expiry_config", "offload_after_s", "read_fan_out_factor", "read_fan_out_delay_ms"];

#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) client: &'a Client,
    pub(crate) name: &'a str,
    /// The metadata key that names the source while the copy is unfinished, so that a later run can finish it.
    pub(crate) marker: &'static str,
}

/// Whether [`Target::finish`] has any settings to add.
pub(crate) fn has_late_settings(source: &Schema) -> bool {
    LATE.into_iter().any(|name| !source.settings[name].is_null())
}

impl Target<'_> {
    pub(crate) fn schema(self) -> Result<Schema, Failure> {
        Schema::of(self.client, self.name)
    }

    /// Creates the collection. With an `origin`, it is marked as unfinished.
    pub(crate) fn create(self, source: &Schema, origin: Option<&str>) -> Result<(), Failure> {
        let mut settings = source.settings.as_object().cloned().unwrap_or_default();
        settings.retain(|name, value| name == "vectors" || !(is_unset(value) || LATE.contains(&name.as_str())));
        if let Some(origin) = origin {
            settings.insert("metadata".to_owned(), self.metadata(source, origin.into()));
        }
        // Otherwise the server would add prefixes to the queries of vectors that were computed without them.
        if let Some(Value::Object(metadata)) = settings.get_mut("metadata")
            && metadata.contains_key(MODELS)
        {
            metadata.entry(PREFIXES).or_insert(Value::Null);
        }
        self.client.response(self.client.http.put(self.client.at_collection(self.name, "")).json(&settings)).map(drop)
    }

    /// Adds the payload indexes and shard keys that it lacks, and returns what it has then.
    pub(crate) fn prepare(self, source: &Schema) -> Result<Schema, Failure> {
        let present = self.schema()?;
        for (field, index) in source.indexes.iter().filter(|(field, index)| present.indexes.get(*field) != Some(index))
        {
            let url = format!("{}?wait=true", self.client.at_collection(self.name, "index"));
            let body = json!({ "field_name": field, "field_schema": index });
            retrying(|| self.client.response(self.client.http.put(&url).json(&body)))?;
        }
        let mut missing = source.keys_missing_in(&present);
        // Only the first keys of a large collection begin active.
        missing.sort_by_key(|part| (part.is_cold, part.is_cold_and_empty()));
        missing.into_iter().try_for_each(|part| self.create_key(part))?;
        self.schema()
    }

    pub(crate) fn create_key(self, part: &Part) -> Result<(), Failure> {
        let body = json!({ "shard_key": part.key, "shards_number": part.shards_number, "replication_factor": part.replication_factor });
        let url = self.client.at_collection(self.name, "shards");
        let request = || self.client.http.put(&url).header("quiver-cold", part.is_cold.to_string()).json(&body);
        match retrying(|| self.client.response(request())).map(drop) {
            // The response to an earlier attempt was lost.
            Err(Failure::Refused(why)) if why.contains("already exists") => Ok(()),
            outcome => outcome,
        }
    }

    pub(crate) fn delete_key(self, part: &Part) -> Result<(), Failure> {
        self.change(Method::POST, "shards/delete", &json!({ "shard_key": part.key }))
    }

    pub(crate) fn set_strict_mode(self, is_enabled: bool) -> Result<(), Failure> {
        self.change(Method::PATCH, "", &json!({ "strict_mode_config": { "enabled": is_enabled } }))
    }

    /// Gives it the expiry rules of `schema`, or turns expiry off if that has none.
    pub(crate) fn set_expiry(self, schema: &Schema) -> Result<(), Failure> {
        let body =
            json!({ "expiry_config": schema.settings["expiry_config"].as_object().cloned().unwrap_or_default() });
        retrying(|| {
            let mut request = self.client.http.patch(self.client.at_collection(self.name, "")).json(&body);
            if let Some(since) = &schema.ttl_since {
                request = request.header("quiver-ttl-since", since.as_str());
            }
            self.client.response(request).map(drop)
        })
    }

    /// Adds the late settings and the metadata, and removes the marker.
    pub(crate) fn finish(self, source: &Schema) -> Result<(), Failure> {
        let settings = &source.settings;
        if source.expires() {
            self.set_expiry(source)?;
        }
        if let Some(seconds) = settings["offload_after_s"].as_u64() {
            // The comparison of the settings reports it if the server refuses.
            let request = self.client.http.patch(self.client.at_collection(self.name, ""));
            let _ = self.client.response(request.json(&json!({ "offload_after_s": seconds })));
        }
        let mut changes = json!({ "metadata": self.metadata(source, Value::Null), "strict_mode_config": settings["strict_mode_config"] });
        for name in LATE.into_iter().filter(|name| name.starts_with("read_fan_out") && !settings[*name].is_null()) {
            changes["params"][name] = settings[name].clone();
        }
        self.change(Method::PATCH, "", &changes)
    }

    fn metadata(self, source: &Schema, origin: Value) -> Value {
        let mut metadata = source.settings["metadata"].as_object().cloned().unwrap_or_default();
        if origin.is_null() {
            // An update would remove the source's own null values.
            metadata.retain(|_, value| !value.is_null());
        }
        metadata.insert(self.marker.to_owned(), origin);
        metadata.into()
    }

    fn change(self, method: Method, part: &str, body: &Value) -> Result<(), Failure> {
        let url = self.client.at_collection(self.name, part);
        retrying(|| self.client.response(self.client.http.request(method.clone(), &url).json(body))).map(drop)
    }
}
