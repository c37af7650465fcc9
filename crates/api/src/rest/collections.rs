//! Collections and aliases (docs/protocol.md, "Collections").

use quiver_model::collection::AliasAction;
use quiver_service::{Alias, InitFrom};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::call::{BodyCall, Call};
use super::cold::ColdOut;
use super::config::{self, CreateCollection, CreateVector, UpdateCollection};
use super::envelope::{Envelope, answer};
use super::reads::from_body;
use super::records::UpdateOut;
use crate::checks::{self, At, Checked, ValidationErrors};
use crate::copies::Source;
use crate::headers;

#[derive(Serialize, JsonSchema)]
pub(super) struct Collections {
    collections: Vec<CollectionDescription>,
}

#[derive(Serialize, JsonSchema)]
struct CollectionDescription {
    name: String,
}

pub(super) async fn list(call: Call<()>) -> Envelope<Collections> {
    let names = call.service.collections().into_iter();
    let collections = names.map(|name| CollectionDescription { name }).collect();
    answer(call.started, Collections { collections })
}

pub(super) async fn info(call: Call<String>) -> Envelope<config::CollectionInfo> {
    let report = call.service.collection_report(&call.path).await?;
    let mut info = config::info(&report);
    if let (Some(members), Some(cold)) = (info.as_object_mut(), call.service.cold_totals(&call.path)) {
        members.insert("cold".to_owned(), json!(ColdOut::from(cold)));
    }
    answer(call.started, config::CollectionInfo(info))
}

#[derive(Serialize, JsonSchema)]
pub(super) struct CollectionExistence {
    exists: bool,
}

pub(super) async fn exists(call: Call<String>) -> Envelope<CollectionExistence> {
    let exists = call.service.collection_exists(&call.path).await?;
    answer(call.started, CollectionExistence { exists })
}

pub(super) async fn create(BodyCall { call, mut body }: BodyCall<String, CreateCollection>) -> Envelope<bool> {
    body.expiry_config = body.expiry_config.or(headers::json(&call.headers, headers::EXPIRY_CONFIG)?);
    let deadline = call.deadline()?;
    let name = |errors: &mut ValidationErrors| checks::name(errors, At::Root.field("collection_name"), &call.path);
    let name = checks::checked("path parameters", name)?;
    let fork = body.init_from.as_ref().and_then(|from| from.fork);
    let in_body =
        body.init_from.take().map(|from| InitFrom { collection: from.collection, wait: from.wait != Some(false) });
    let from = in_body.or_else(|| headers::init_from(&call.headers));
    let is_fork = headers::is_fork(fork, &call.headers, from.as_ref())?;
    let offload_after = headers::offload_after(body.offload_after_s, &call.headers, &call.service)?;
    let source = Source::read(&call.service, from, is_fork).await?;
    let mut config = match &source {
        None => from_body(|errors| body.convert_with_defaults(errors, call.service.collection_defaults()))?,
        Some(source) => from_body(|errors| body.convert_for(errors, Some(&source.config)))?,
    };
    config.set_offload_after_s(offload_after);
    match source {
        None => call.service.create_collection(name, config, deadline).await?,
        Some(source) => source.copy_to(&call.service, name, config, deadline).await?,
    }
    answer(call.started, true)
}

pub(super) async fn update(BodyCall { call, mut body }: BodyCall<String, UpdateCollection>) -> Envelope<bool> {
    body.expiry_config = body.expiry_config.or(headers::json(&call.headers, headers::EXPIRY_CONFIG)?);
    let deadline = call.deadline()?;
    let offload_after = headers::offload_after(body.offload_after_s, &call.headers, &call.service)?;
    let mut diff = from_body(|errors| body.convert(errors))?;
    diff.set_offload_after_s(offload_after);
    call.service.update_collection(&call.path, diff, headers::ttl_since(&call.headers)?, deadline).await?;
    answer(call.started, true)
}

pub(super) async fn delete(call: Call<String>) -> Envelope<bool> {
    let deadline = call.deadline()?;
    let existed = call.service.delete_collection(&call.path, deadline).await?;
    answer(call.started, existed)
}

pub(super) async fn create_vector(
    BodyCall { call, body }: BodyCall<(String, String), CreateVector>,
) -> Envelope<UpdateOut> {
    let options = call.write_options()?;
    let (collection, name) = call.path.clone();
    checks::checked("path parameters", |errors| checks::vector_name(errors, At::Root.field("vector_name"), &name))?;
    let vector = from_body(|errors| body.convert(errors, &name))?;
    let created = call.service.create_vector(&collection, name, vector, options);
    let ack = call.with_timeout(created).await??;
    answer(call.started, UpdateOut::from(ack))
}

pub(super) async fn delete_vector(call: Call<(String, String)>) -> Envelope<UpdateOut> {
    let options = call.write_options()?;
    let (collection, name) = call.path.clone();
    let ack = call.with_timeout(call.service.delete_vector(&collection, name, options)).await??;
    answer(call.started, UpdateOut::from(ack))
}

/// A path cannot have an empty name in it.
pub(super) async fn delete_unnamed_vector(call: Call<String>) -> Envelope<UpdateOut> {
    let options = call.write_options()?;
    let ack = call.with_timeout(call.service.delete_vector(&call.path, String::new(), options)).await??;
    answer(call.started, UpdateOut::from(ack))
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct AliasActions {
    actions: Vec<Action>,
}

impl AliasActions {
    pub(super) fn convert(self, errors: &mut ValidationErrors) -> Checked<Vec<AliasAction>> {
        let root = At::Root;
        let at = root.field("actions");
        checks::each(self.actions, |i, action| action.convert(errors, at.item(i)))
    }
}

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "AliasAction")]
enum Action {
    /// `collection_name` may be several names, with `|` between them.
    #[serde(rename = "create_alias")]
    Create { collection_name: String, alias_name: String },
    #[serde(rename = "delete_alias")]
    Delete { alias_name: String },
    #[serde(rename = "rename_alias")]
    Rename { old_alias_name: String, new_alias_name: String },
    /// The collection's aliases follow it. With the header `quiver-rename-collection: true`, `rename_alias` does the
    /// same.
    #[serde(rename = "rename_collection")]
    RenameCollection { old_collection_name: String, new_collection_name: String },
}

impl Action {
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<AliasAction> {
        match self {
            Action::Create { collection_name, alias_name } => {
                checks::name(errors, at.field("create_alias").field("alias_name"), &alias_name)?;
                Ok(AliasAction::Create { alias: alias_name, collection: collection_name })
            }
            Action::RenameCollection { old_collection_name, new_collection_name } => {
                checks::name(errors, at.field("rename_collection").field("new_collection_name"), &new_collection_name)?;
                Ok(AliasAction::RenameCollection { from: old_collection_name, to: new_collection_name })
            }
            Action::Delete { alias_name } => Ok(AliasAction::Delete { alias: alias_name }),
            Action::Rename { old_alias_name, new_alias_name } => {
                checks::name(errors, at.field("rename_alias").field("new_alias_name"), &new_alias_name)?;
                Ok(AliasAction::Rename { from: old_alias_name, to: new_alias_name })
            }
        }
    }
}

pub(super) async fn update_aliases(BodyCall { call, body }: BodyCall<(), AliasActions>) -> Envelope<bool> {
    let deadline = call.deadline()?;
    let actions = from_body(|errors| body.convert(errors))?;
    call.service.update_aliases(headers::alias_actions(&call.headers, actions)?, deadline).await?;
    answer(call.started, true)
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Aliases {
    aliases: Vec<AliasDescription>,
}

#[derive(Serialize, JsonSchema)]
struct AliasDescription {
    alias_name: String,
    collection_name: String,
}

pub(super) async fn aliases(call: Call<()>) -> Envelope<Aliases> {
    answer(call.started, Aliases::from(call.service.list_aliases()?))
}

pub(super) async fn collection_aliases(call: Call<String>) -> Envelope<Aliases> {
    let aliases = call.service.collection_aliases(&call.path).await?;
    answer(call.started, Aliases::from(aliases))
}

impl From<Vec<Alias>> for Aliases {
    fn from(aliases: Vec<Alias>) -> Aliases {
        let describe =
            |Alias { alias, collection }| AliasDescription { alias_name: alias, collection_name: collection };
        Aliases { aliases: aliases.into_iter().map(describe).collect() }
    }
}
