//! Checks that the cluster's directory has all images that its state needs, and repairs what it can.
//!
//! An image that is in another directory, or in `backups.previous`, is copied. An active shard whose image is gone is archived in full.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::{Duration, Instant};

use futures::StreamExt;
use quiver_cluster::{COLD_DATA_FORMAT, Image, ImageName, MetaState, PartKey};
use quiver_control::ArchiveRequest;
use quiver_model::ShardId;

use super::objects::{image_path, image_sizes, is_readable};
use crate::backups::failed;
use crate::backups::moving::COPIES_AT_ONCE_MAX;
use crate::install::offering_node;
use crate::{Backups, Error};

const TICK: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
/// Missing images are looked for again soon, so that the alert ends when they are back.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The number of images of which a background check reads a byte, and the number of such reads at once.
const SAMPLE_MAX: usize = 256;
const READS_AT_ONCE_MAX: usize = 64;

/// The result of comparing the archive with the images that the cluster needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageCheck {
    /// The number of needed images. One that several collections share counts once.
    pub count: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// Those that are missing, have the wrong size or cannot be read.
    pub missing: Vec<MissingImage>,
}

/// An image that a collection lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingImage {
    /// The key of its object in the archive.
    pub object: String,
    /// The name of the collection.
    pub collection: String,
    /// The shard key, if the collection has any.
    pub key: PartKey,
}

/// An image without which a shard cannot be woken or restored.
struct Need<'a> {
    image: &'a Image,
    collection: &'a str,
    key: PartKey,
    /// The active shard that was founded from the image.
    shard: Option<ShardId>,
}

fn needs(state: &MetaState) -> Vec<Need<'_>> {
    let mut needs = Vec::new();
    for one in state.collections().filter(|one| offering_node(&one.name).is_none()) {
        let need = |image, key: &PartKey, shard| Need { image, collection: &one.name, key: key.clone(), shard };
        for (key, part) in state.cold_parts(one).into_iter().flat_map(|parts| parts.iter()) {
            needs.extend(part.images().map(|image| need(image, key, None)));
        }
        for (key, shards) in one.parts() {
            needs.extend(shards.iter().filter_map(|shard| Some(need(state.origin(*shard)?, &key, Some(*shard)))));
        }
    }
    needs
}

/// Checks the images while this node leads the `meta` group. It runs until the service is dropped.
pub(in crate::backups) async fn watch_images(backups: Weak<Backups>) {
    let mut next: Option<(String, Instant)> = None;
    loop {
        tokio::time::sleep(TICK).await;
        let Some(backups) = backups.upgrade().filter(|backups| backups.control.is_serving()) else { return };
        let directory = backups.archive_name();
        if !backups.control.is_meta_leader() {
            next = None;
            backups.report_missing(&[]);
        } else if next.as_ref().is_none_or(|(checked, at)| *checked != directory || Instant::now() >= *at) {
            let missing = backups.check_some_images().await.map(|check| check.missing);
            if let Ok(missing @ [MissingImage { object, collection, .. }, ..]) = missing.as_deref() {
                tracing::error!(
                    count = missing.len(),
                    object,
                    collection,
                    "images are missing from the archive; run `quiver cold check`"
                );
            }
            let is_complete = missing.is_ok_and(|missing| missing.is_empty());
            next = Some((directory, Instant::now() + if is_complete { CHECK_INTERVAL } else { RETRY_INTERVAL }));
        }
    }
}

/// Reports the cold shards of a node that has no archive. It runs until the service is dropped.
pub(in crate::backups) async fn watch_without_archive(backups: Weak<Backups>) {
    let Some(mut changes) = backups.upgrade().map(|backups| backups.control.state_changes()) else { return };
    let mut reported = 0;
    while let Some(state) = backups.upgrade().map(|backups| backups.control.state()) {
        let has_cold = state.data_format() >= COLD_DATA_FORMAT;
        let count = if has_cold { needs(&state).iter().filter(|need| need.shard.is_none()).count() } else { 0 };
        if count > 0 && reported == 0 {
            tracing::error!(
                count,
                "cold shards cannot wake, because their images are in an archive, but `backups` is not set"
            );
        }
        if count != std::mem::replace(&mut reported, count) {
            metrics::gauge!("quiver_images_missing").set(count as f64);
            metrics::gauge!("quiver_archive_ready").set(f64::from(u8::from(count == 0)));
        }
        drop(state);
        tokio::time::sleep(TICK).await;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

impl Backups {
    /// Checks that the archive has all images that the cluster needs. It lists them, and reads one byte of each.
    pub async fn check_images(&self) -> Result<ImageCheck, Error> {
        self.check_and_report(usize::MAX).await
    }

    /// Like [`Backups::check_images`], but it reads only from a random sample.
    pub(in crate::backups) async fn check_some_images(&self) -> Result<ImageCheck, Error> {
        self.check_and_report(SAMPLE_MAX).await
    }

    async fn check_and_report(&self, reads_max: usize) -> Result<ImageCheck, Error> {
        let archiving = self.archiving()?;
        self.control.sync_meta().await?;
        // The state is older than the listing, and an image exists before a state refers to it.
        let state = self.control.state();
        let needs = needs(&state);
        if needs.is_empty() {
            self.report_missing(&[]);
            return Ok(ImageCheck::default());
        }
        let directory = self.own_directory().await?;
        let mut bad = self.adopt_images(&state, &directory).await?;
        let all: BTreeMap<ImageName, u64> = needs.iter().map(|need| (need.image.name, need.image.size)).collect();
        // Those that were bad before come first, so that a sample does not end an alert.
        let mut sample: Vec<ImageName> = all.keys().filter(|name| !bad.contains(name)).copied().collect();
        let (suspects, salt) = (archiving.bad_images.lock().clone(), uuid::Uuid::new_v4().as_u64_pair().1);
        sample.sort_by_cached_key(|name| (!suspects.contains(name), name.nonce ^ salt));
        sample.truncate(reads_max);
        let read = |name: ImageName| {
            let (path, size) = (image_path(&directory, name), all[&name]);
            async move { (!is_readable(archiving.archive.place(), &path, size).await).then_some(name) }
        };
        let unreadable: Vec<_> =
            futures::stream::iter(sample).map(read).buffer_unordered(READS_AT_ONCE_MAX).collect().await;
        bad.extend(unreadable.into_iter().flatten());

        let (mut missing, mut active) = (Vec::new(), Vec::new());
        for need in needs {
            if bad.contains(&need.image.name) && !self.is_superseded(&directory, &need).await? {
                active.extend(need.shard);
                let object = image_path(&directory, need.image.name).to_string();
                missing.push(MissingImage { object, collection: need.collection.to_owned(), key: need.key });
            }
        }
        if !active.is_empty() {
            self.ask_nodes::<()>(ArchiveRequest::Recheck(active)).await;
        }
        *archiving.bad_images.lock() = bad;
        self.report_missing(&missing);
        Ok(ImageCheck { count: all.len() as u64, bytes: all.values().sum(), missing })
    }

    fn report_missing(&self, missing: &[MissingImage]) {
        metrics::gauge!("quiver_images_missing").set(missing.len() as f64);
        self.state.iter().for_each(|archiving| archiving.note_images(!missing.is_empty()));
    }

    /// Returns whether the archive has a later state of the shard that needs an image.
    async fn is_superseded(&self, directory: &str, need: &Need<'_>) -> Result<bool, Error> {
        let Some(shard) = need.shard else { return Ok(false) };
        Ok(!self.archiving()?.archive.of_group(directory, shard).await?.states.is_empty())
    }

    /// Returns the needed images that a directory does not list with their size.
    pub(in crate::backups) async fn absent_images(
        &self,
        state: &MetaState,
        directory: &str,
    ) -> Result<BTreeMap<ImageName, Image>, Error> {
        let (sizes, mut absent) = (self.archiving()?.archive.image_sizes(directory).await?, BTreeMap::new());
        for need in needs(state) {
            if sizes.get(&need.image.name) != Some(&need.image.size) && !self.is_superseded(directory, &need).await? {
                absent.insert(need.image.name, need.image.clone());
            }
        }
        Ok(absent)
    }

    /// Copies the absent images from wherever they are, and returns those that are still absent.
    async fn adopt_images(&self, state: &MetaState, directory: &str) -> Result<BTreeSet<ImageName>, Error> {
        let archiving = self.archiving()?;
        let _turn = archiving.adoption.lock().await;
        let (archive, mut absent) = (&archiving.archive, self.absent_images(state, directory).await?);
        let sources = if absent.is_empty() { Vec::new() } else { archive.all_directories().await };
        for (place, source) in &sources {
            let sizes = image_sizes(place, source).await.unwrap_or_default();
            let found: Vec<Image> =
                absent.values().filter(|image| sizes.get(&image.name) == Some(&image.size)).cloned().collect();
            let copy = |image: Image| async move {
                self.check_owns(directory).await?;
                let (from, to) = (image_path(source, image.name), image_path(directory, image.name));
                let _transfer = archive.transfers.for_copy(place, image.size).await;
                archive
                    .place()
                    .copy_from((place, &from), image.size, Some(image.checksum), &to)
                    .await
                    .map_err(failed)?;
                Ok::<_, Error>(image.name)
            };
            let mut copies = futures::stream::iter(found).map(copy).buffer_unordered(COPIES_AT_ONCE_MAX);
            while let Some(copied) = copies.next().await {
                match copied {
                    Ok(name) => _ = absent.remove(&name),
                    Err(error) => tracing::warn!(%error, "cannot copy an image into the cluster's directory"),
                }
                self.control.check_serving()?;
            }
        }
        Ok(absent.into_keys().collect())
    }
}
