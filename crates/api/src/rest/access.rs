//! `GET /access`: what the caller may do, so that a program offers nothing else (docs/access.md#check-your-own-permissions).

use quiver_service::{CollectionMode, CollectionRights, Rights};
use schemars::JsonSchema;
use serde::Serialize;

use super::call::Call;
use super::envelope::{Envelope, answer};

/// The client's permissions, and the features that this server is configured for.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "CallerAccess")]
pub(super) struct AccessOut {
    access: RightsOut,
    /// Whether requests need a key or a token.
    needs_key: bool,
    /// Whether tokens are accepted.
    takes_tokens: bool,
    has_audit_log: bool,
    has_backups: bool,
}

/// The same as the `access` claim of a token, except that aliases are replaced by the collections that they currently
/// point to. If a collection has several rights, the first one that allows a request applies.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "AccessRights")]
#[serde(untagged)]
enum RightsOut {
    Global(GlobalOut),
    Collections(Vec<CollectionOut>),
}

/// `m`: full access. `r`: read-only access to everything.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "GlobalAccess")]
enum GlobalOut {
    #[serde(rename = "m")]
    Manage,
    #[serde(rename = "r")]
    Read,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "CollectionAccess")]
struct CollectionOut {
    /// It need not exist.
    collection: String,
    access: ModeOut,
    /// Whether access is restricted to one tenant's points.
    is_tenant: bool,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "CollectionAccessMode")]
enum ModeOut {
    #[serde(rename = "r")]
    Read,
    #[serde(rename = "prw")]
    ReadWritePoints,
    #[serde(rename = "rw")]
    ReadWrite,
}

impl From<&CollectionRights> for CollectionOut {
    fn from(rights: &CollectionRights) -> CollectionOut {
        let access = match rights.mode {
            CollectionMode::Read => ModeOut::Read,
            CollectionMode::ReadWritePoints => ModeOut::ReadWritePoints,
            CollectionMode::ReadWrite => ModeOut::ReadWrite,
        };
        CollectionOut { collection: rights.collection.clone(), access, is_tenant: rights.tenant.is_some() }
    }
}

pub(super) async fn show(call: Call<()>) -> Envelope<AccessOut> {
    let access = match call.service.rights() {
        Rights::Full => RightsOut::Global(GlobalOut::Manage),
        Rights::ReadOnly => RightsOut::Global(GlobalOut::Read),
        Rights::Collections(all) => RightsOut::Collections(all.iter().map(CollectionOut::from).collect()),
    };
    let settings = &call.rest.settings;
    let shown = AccessOut {
        access,
        needs_key: settings.keys.is_required(),
        takes_tokens: settings.keys.takes_tokens(),
        has_audit_log: settings.audit_log.is_some(),
        has_backups: call.service.has_archive(),
    };
    answer(call.started, shown)
}
