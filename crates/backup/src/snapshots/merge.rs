//! Recovers partial snapshots: brings a copy of a shard up to date by writing the points that differ.
//!
//! Every other recovery fills a new collection first, which then replaces what was there. Here the shard stays, and so do its
//! indexes. The price is that readers see the changes come, and that an interrupted recovery leaves some of them: it has to be
//! repeated, with the same file or another one.
//!
//! The result is the shard that the snapshot was made of, unless points are written meanwhile: what the file lacks must be as
//! the manifest said. That is checked before anything is written.

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

use quiver_engine::checks::name_for_log;
use quiver_engine::forwarding_warnings;
use quiver_model::{PointId, PointOp, PointSelector};
use quiver_runtime::task;
use quiver_shard::{StoredPoint, decode_stored_upsert, encode_command};
use tokio::sync::mpsc;

use super::format::{Contents, Item, Reader, Upserts};
use super::one_shard::OneShard;
use super::ranges::Ranges;
use super::recover::{READ_BYTES, SnapshotSource, check_fits, checked, mismatch};
use super::url::CheckedUrl;
use super::{SnapshotError, joined};
use crate::{Error, Snapshots};

/// Ids per log entry that deletes points: others wait behind it.
const DELETED_IDS_MAX: usize = 32_768;

/// A shard of another server, from which a copy is brought up to date.
#[derive(Debug)]
pub struct OtherCopy(CheckedUrl);

impl Snapshots {
    /// Checks the URL of a server that has the same shard, without asking it.
    pub fn locate_copy(
        &self,
        server_url: &str,
        api_key: Option<&str>,
        collection: &str,
        number: u64,
    ) -> Result<OtherCopy, Error> {
        let server = CheckedUrl::new(self.store.url_rules.as_ref(), server_url, api_key)?;
        let number = number.to_string();
        Ok(OtherCopy(server.below(&["collections", collection, "shards", &number, "snapshot", "partial", "create"])))
    }

    /// Brings a shard up to date with another copy of it. False: they did not differ.
    ///
    /// Cancel safe: the recovery runs in a task of its own.
    pub async fn recover_from_copy(&self, collection: &str, number: u64, copy: OtherCopy) -> Result<bool, Error> {
        // By its own name: while the call waits, an alias may be moved to another collection.
        let (snapshots, name) = (self.clone(), self.find_shard(collection, number).await?.0);
        let recover = async move {
            let _call = snapshots.control.begin_request()?;
            let store = &snapshots.store;
            let manifest = snapshots.shard_manifest(&name, number).await?;
            let Some(file) = copy.0.post(&manifest, store).await? else { return Ok(false) };
            // Only now, as the other server may be slow.
            let _permit = store.permit().await?;
            snapshots.merge_file(&file.path, None, &name, number).await.map(|()| true)
        };
        joined(task::spawn(forwarding_warnings(recover)).await)
    }

    /// Replaces the points of a shard in the ranges of ids that a partial snapshot has. `checksum`: the file's expected SHA-256.
    ///
    /// Cancel safe: the recovery runs in a task of its own.
    pub async fn recover_partial_snapshot(
        &self,
        collection: &str,
        number: u64,
        source: SnapshotSource,
        checksum: Option<String>,
    ) -> Result<(), Error> {
        // By its own name: while the call waits, an alias may be moved to another collection.
        let name = self.find_shard(collection, number).await?.0;
        let recover = move |snapshots: Snapshots, path: PathBuf| async move {
            snapshots.merge_file(&path, checksum, &name, number).await
        };
        self.recover_apart(source, recover).await
    }

    async fn merge_file(&self, path: &Path, checksum: Option<String>, name: &str, number: u64) -> Result<(), Error> {
        let found = checked(path, checksum).await?;
        let Contents::PartialShard { ranges, .. } = &found.contents else {
            return Err(mismatch("it is not a partial snapshot"));
        };
        let _turn = self.store.merging.lock().await;
        let one = self.open_shard(name, number).await?;
        let (route, id) = (one.route.clone(), one.id);
        self.warn_of_other_expiry(check_fits(&found, &route.collection, id)?, &route.collection.config);
        let _under_way = self.tally.recover(route.collection.name.clone());
        let (path, ranges) = (path.to_owned(), ranges.clone());
        // One command is made while another is proposed.
        let (sender, mut commands) = mpsc::channel::<Vec<u8>>(1);
        let comparing = task::spawn_blocking(move || {
            // The receiver is dropped when a proposal fails, and that error is returned.
            let given_up = |_| SnapshotError::Damaged("given up");
            find_changes(&one, &ranges, &path, &|command| sender.blocking_send(command).map_err(given_up))
        });
        while let Some(command) = commands.recv().await {
            self.propose_until_applied(&route, id, command).await?;
        }
        joined(comparing.await)
    }
}

/// Passes the commands to `send` after which the shard has the file's points in the file's ranges. Fails before the first one
/// if the shard has changed elsewhere. Blocks.
fn find_changes(
    one: &OneShard,
    ranges: &Ranges,
    path: &Path,
    send: &dyn Fn(Vec<u8>) -> Result<(), SnapshotError>,
) -> Result<(), SnapshotError> {
    one.now(|moment| {
        if moment.compare(ranges.clone(), &|| Ok(()))? != *ranges {
            let why = "the shard has changed since the manifest that the snapshot was made for: get a new manifest";
            return Err(mismatch(why).into());
        }
        let mut upserts = Upserts::new(|command, _| send(command));
        let mut upsert = |new: Result<StoredPoint, SnapshotError>| {
            let mut point = new?;
            name_for_log(&one.route.collection.config, &mut point.vectors);
            upserts.push(point)
        };
        let mut gone: Vec<PointId> = Vec::new();
        let mut points = points_in(path)?.peekable();
        // Both are in the order of their ids.
        moment.read(ranges, &mut |old| {
            while let Some(new) = points.next_if(|next| !matches!(next, Ok(new) if new.id >= old.id)) {
                upsert(new)?;
            }
            match points.next_if(|next| matches!(next, Ok(new) if new.id == old.id)) {
                Some(Ok(new)) if new == old => {}
                Some(new) => upsert(new)?,
                None => gone.push(old.id),
            }
            if gone.len() < DELETED_IDS_MAX { Ok(()) } else { send(deletion(std::mem::take(&mut gone))) }
        })?;
        points.try_for_each(upsert)?;
        upserts.finish()?;
        if gone.is_empty() { Ok(()) } else { send(deletion(gone)) }
    })
}

fn deletion(ids: Vec<PointId>) -> Vec<u8> {
    encode_command(&PointOp::Delete { select: PointSelector::Ids(ids) })
}

/// The points of a snapshot that has been checked.
fn points_in(path: &Path) -> Result<impl Iterator<Item = Result<StoredPoint, SnapshotError>>, SnapshotError> {
    let mut reader = Reader::new(BufReader::with_capacity(READ_BYTES, File::open(path)?))?;
    let items = std::iter::from_fn(move || reader.next_item().transpose());
    Ok(items.flat_map(|item| match item {
        Ok(Item::Points(command)) => {
            decode_stored_upsert(&command).unwrap_or_default().into_iter().map(Ok).collect::<Vec<_>>()
        }
        Ok(_) => Vec::new(),
        Err(error) => vec![Err(error)],
    }))
}
