//! Partial snapshots: what a shard has and another copy of it has not, for a file that is as large as the difference.
//!
//! The other copy describes itself by a manifest, the digests of its ranges of ids. The snapshot has the points of the ranges
//! in which the shard differs from that, and the digests of the others: the copy must still have these when it is recovered.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use quiver_control::ReadKind;
use quiver_core::index::Stop;
use quiver_engine::ReadOptions;
use quiver_engine::fan_out::ShardRead;
use quiver_engine::read::LINEARIZABLE;
use quiver_model::VectorName;
use quiver_shard::{ReadError, Shard};
use serde::{Deserialize, Serialize};

use super::create::{download, streamed};
use super::format::{CollectionHeader, Contents, Upserts, Writer, plain_names};
use super::one_shard::OneShard;
use super::ranges::{Digests, FIRST_ID, RANGES_MAX, Ranges, ShardManifest, start_text};
use super::store::{ChunkWriter, SnapshotOwner};
use super::{SnapshotBody, SnapshotError};
use crate::{EngineError, Error, Snapshots};

/// The fewest points of a range: with fewer, the manifest of a small shard would not be much smaller than its points.
const RANGE_POINTS_MIN: u64 = 16;
/// How long a replica may take to read all its points.
const MANIFEST_MAX: Duration = Duration::from_secs(3_600);

/// Reads a shard's manifest.
#[derive(Serialize, Deserialize)]
pub struct ManifestRead {
    /// The stored names of the collection's vectors.
    names: BTreeSet<VectorName>,
}

impl ShardRead for ManifestRead {
    const WHAT: &'static str = "comparing a shard";
    const IS_LONG: bool = true;
    const KIND: ReadKind = ReadKind::Manifest;
    type Part = ShardManifest;

    fn part(&self, shard: &Shard, stop: &Stop) -> Result<ShardManifest, ReadError> {
        let range_points = shard.point_count().div_ceil(RANGES_MAX).max(RANGE_POINTS_MIN);
        let (mut digests, mut seen) = (Digests::new([FIRST_ID]), 0_u64);
        shard.points_view(&self.names).read_stored::<ReadError>((None, None), stop, &mut |mut point| {
            if seen > 0 && seen.is_multiple_of(range_points) {
                digests.begin(point.id.clone());
            }
            seen += 1;
            point.vectors = plain_names(point.vectors);
            digests.add(point);
            Ok(())
        })?;
        Ok(digests.finish().into_iter().map(|(start, digest)| (start_text(&start), digest)).collect())
    }
}

impl Snapshots {
    /// What a shard has, for [`Snapshots::stream_partial_snapshot`] of another copy of it. Reads all of the shard.
    pub async fn shard_manifest(&self, collection: &str, number: u64) -> Result<ShardManifest, Error> {
        let _call = self.control.begin_request()?;
        // Such reads run one after the other, those for backups among them: few of them may wait.
        let _permit = self.store.permit().await?;
        let (route, _) = self.one_shard(collection, number).await?;
        let names = route.collection.config.stored_names();
        let options = ReadOptions { deadline: Some(Instant::now() + MANIFEST_MAX), ..LINEARIZABLE };
        let manifests = self.engine.read_all_shards(&route, ManifestRead { names }, options).await?;
        manifests.into_iter().next().ok_or(EngineError::ShardNotFound { number }.into())
    }

    /// A snapshot of a shard where it differs from the copy with this manifest. It is made while it is read, and not stored.
    /// `None`: nothing differs.
    ///
    /// Cancel safe: dropping the future or the body ends the work.
    pub async fn stream_partial_snapshot(
        &self,
        collection: &str,
        number: u64,
        manifest: ShardManifest,
    ) -> Result<Option<SnapshotBody>, Error> {
        let ranges = Ranges::of(manifest)?;
        // While the call waits for its turn, an alias may be moved to another collection.
        let collection = self.engine.collection_now(collection).await?;
        let call = self.control.begin_request()?;
        let downloads = Arc::clone(&self.store.downloads);
        let permit = downloads.permit().await?;
        let one = self.open_shard(&collection.name, number).await?;
        let snapshots = self.clone();
        let mut chunks = streamed(move |out| {
            let outcome = snapshots.write_differences(&one, number, ranges, out.giving_way_in(downloads));
            drop((call, permit));
            outcome
        });
        // Before the answer begins, so that it has the right status code.
        let Some(first) = chunks.next().await.transpose()? else { return Ok(None) };
        let chunks = futures::stream::once(std::future::ready(Ok(first))).chain(chunks);
        Ok(Some(download(SnapshotOwner::shard(&collection, number).new_name(), chunks)))
    }

    /// Writes a partial snapshot, or nothing if no range differs. Blocks.
    fn write_differences(
        &self,
        one: &OneShard,
        number: u64,
        ranges: Ranges,
        out: ChunkWriter,
    ) -> Result<(), SnapshotError> {
        one.now(|moment| {
            let ranges = moment.compare(ranges, &|| out.check_receiver())?;
            if ranges.spans().next().is_none() {
                return Ok(());
            }
            let header = CollectionHeader::of_key(&one.route.collection, &one.place);
            let contents = Contents::PartialShard { number, ranges: ranges.clone() };
            let mut writer =
                Writer::new(out, &contents, std::slice::from_ref(&header), self.control.has_data_format_2())?;
            writer.collection(&header)?;
            writer.shard(one.place.range)?;
            let mut upserts = Upserts::new(|command: Vec<u8>, point_count| writer.points(&command, point_count));
            moment.read(&ranges, &mut |point| upserts.push(point))?;
            upserts.finish()?;
            self.check_unchanged(&one.route)?;
            writer.finish().and_then(ChunkWriter::finish).map(drop)
        })
    }
}
