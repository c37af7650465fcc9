//! Offloads and wakes shards on request, and checks their images (docs/cold.md).

use quiver_model::collection::ShardKey;
use quiver_service::{ColdTotals, MissingImage};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::call::{BodyCall, Call};
use super::envelope::{Envelope, answer};
use super::shapes::{Key, KeyOut};

/// The shards to offload or wake. Unknown fields are rejected, because a misspelled one would select all shards.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ColdShardsSelector")]
pub(super) struct Selection {
    /// The shard keys. Without this field, all shards of the collection are selected.
    shard_keys: Option<Vec<Key>>,
}

impl Selection {
    fn keys(self) -> Option<Vec<ShardKey>> {
        self.shard_keys.map(|keys| keys.into_iter().map(|key| key.0).collect())
    }
}

pub(super) async fn offload(BodyCall { call, body }: BodyCall<String, Selection>) -> Envelope<bool> {
    call.service.offload(&call.path, body.keys(), call.deadline()?).await?;
    answer(call.started, true)
}

pub(super) async fn wake(BodyCall { call, body }: BodyCall<String, Selection>) -> Envelope<bool> {
    call.service.wake(&call.path, body.keys(), call.deadline()?).await?;
    answer(call.started, true)
}

/// The cold shards of a collection. Their points are included in the collection's `points_count`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ColdShards")]
pub(super) struct ColdOut {
    shards_count: u64,
    points_count: u64,
    /// The size of their images, which forks may share.
    image_bytes: u64,
}

impl From<ColdTotals> for ColdOut {
    fn from(totals: ColdTotals) -> ColdOut {
        ColdOut { shards_count: totals.shards, points_count: totals.counts.points, image_bytes: totals.image_bytes }
    }
}

/// The images that the cluster needs. An image that several collections share counts once.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ImageCheck")]
pub(super) struct CheckOut {
    images_count: u64,
    image_bytes: u64,
    /// The images that are not in the archive, or have the wrong size.
    missing: Vec<MissingOut>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MissingImage")]
struct MissingOut {
    object: String,
    collection: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard_key: Option<KeyOut>,
}

pub(super) async fn check(call: Call<()>) -> Envelope<CheckOut> {
    let check = call.service.check_images().await?;
    let shown =
        |MissingImage { object, collection, key }| MissingOut { object, collection, shard_key: key.map(KeyOut) };
    let missing = check.missing.into_iter().map(shown).collect();
    answer(call.started, CheckOut { images_count: check.count, image_bytes: check.bytes, missing })
}
