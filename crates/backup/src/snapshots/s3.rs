//! Snapshots in a bucket of S3 or a compatible service.
//!
//! A snapshot is uploaded in parts while it is made; its checksum follows as an object beside it. `store` has the layout of the
//! keys.

use std::future::Future;
use std::io;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use quiver_engine::Error;
use tokio::sync::mpsc;

use super::s3_settings::S3Settings;
use super::store::{CHECKSUM_SUFFIX, SnapshotOwner, is_name};
use super::{SnapshotBody, SnapshotDescription, SnapshotError};
use crate::bucket_client::open_bucket;
use crate::objects::{PartSize, found, in_parts, upload};

/// Checksums of a list that are fetched at once.
const CHECKSUMS_AT_ONCE_MAX: usize = 8;

/// A bucket for snapshots.
pub(super) struct Bucket {
    name: String,
    store: AmazonS3,
    part_size: PartSize,
}

impl Bucket {
    pub(super) fn open(settings: &S3Settings) -> object_store::Result<Bucket> {
        let part_size = PartSize::of_stream(settings.endpoint_url.as_deref());
        Ok(Bucket { name: settings.bucket.clone(), store: open_bucket(settings)?, part_size })
    }

    /// `s3://BUCKET`.
    pub(super) fn address(&self) -> String {
        format!("s3://{}", self.name)
    }

    /// The key in `s3://BUCKET/KEY`, if the bucket is this one.
    pub(super) fn key_of_address<'a>(&self, address: &'a str) -> Option<&'a str> {
        address.strip_prefix("s3://")?.strip_prefix(self.name.as_str())?.strip_prefix('/')
    }

    /// Uploads the chunks. The upload is completed once `checksum` has returned, and aborted if that fails.
    pub(super) async fn save(
        &self,
        owner: &SnapshotOwner,
        name: &str,
        chunks: &mut mpsc::Receiver<Vec<u8>>,
        checksum: impl Future<Output = Result<String, Error>>,
    ) -> Result<SnapshotDescription, Error> {
        let path = key(owner, name).ok_or_else(|| Error::SnapshotFailed { why: format!("{name} is no key") })?;
        let chunks = futures::stream::poll_fn(|context| chunks.poll_recv(context));
        let checksum =
            upload(&self.store, &path, self.part_size, chunks, checksum).await.map_err(SnapshotError::from)??;
        let beside = checksum_key(&path).map_err(SnapshotError::from)?;
        self.store.put(&beside, checksum.clone().into()).await.map_err(SnapshotError::from)?;
        let found = self.store.head(&path).await.map_err(SnapshotError::from)?;
        Ok(described(name.to_owned(), &found, Some(checksum)))
    }

    pub(super) async fn list(&self, owner: &SnapshotOwner) -> Result<Vec<SnapshotDescription>, SnapshotError> {
        let listed = self.store.list_with_delimiter(Some(&prefix(owner))).await?;
        let snapshots = listed.objects.into_iter().filter_map(|object| {
            let name = object.location.filename().filter(|name| is_name(name))?.to_owned();
            Some(async move {
                let checksum = self.checksum(&object.location).await;
                described(name, &object, checksum)
            })
        });
        let mut found: Vec<SnapshotDescription> =
            futures::stream::iter(snapshots).buffered(CHECKSUMS_AT_ONCE_MAX).collect().await;
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    /// The snapshot's checksum; `None`: it is missing or cannot be read.
    async fn checksum(&self, path: &Path) -> Option<String> {
        let bytes = self.store.get(&checksum_key(path).ok()?).await.ok()?.bytes().await.ok()?;
        Some(String::from_utf8_lossy(&bytes).trim().to_owned())
    }

    /// False: there is none of this name.
    pub(super) async fn delete(&self, owner: &SnapshotOwner, name: &str) -> Result<bool, SnapshotError> {
        let Some(path) = key(owner, name) else { return Ok(false) };
        // S3 reports success for missing objects.
        if found(self.store.head(&path).await)?.is_none() || found(self.store.delete(&path).await)?.is_none() {
            return Ok(false);
        }
        found(self.store.delete(&checksum_key(&path)?).await)?;
        Ok(true)
    }

    pub(super) async fn open_one(
        &self,
        owner: &SnapshotOwner,
        name: &str,
    ) -> Result<Option<SnapshotBody>, SnapshotError> {
        let Some(path) = key(owner, name) else { return Ok(None) };
        self.open_object(path.as_ref()).await
    }

    /// Opens the object that a user has named by its key, or by the name of its collection, which is percent-encoded in the key.
    pub(super) async fn open_location(&self, location: &str) -> Result<Option<SnapshotBody>, SnapshotError> {
        let encoded = Path::from(location);
        match self.open_object(location).await? {
            None if encoded.as_ref() != location => self.open_object(encoded.as_ref()).await,
            found => Ok(found),
        }
    }

    /// The object with this key, as [`in_parts`] has its data.
    async fn open_object(&self, key: &str) -> Result<Option<SnapshotBody>, SnapshotError> {
        let Ok(path) = Path::parse(key) else { return Ok(None) };
        let Some(object) = found(self.store.head(&path).await)? else { return Ok(None) };
        let name = path.filename().unwrap_or_default().to_owned();
        let chunks = in_parts(Arc::new(self.store.clone()), path, object.size).map_err(io::Error::other).boxed();
        Ok(Some(SnapshotBody { name, size: Some(object.size), chunks }))
    }
}

fn prefix(owner: &SnapshotOwner) -> Path {
    owner.folders.iter().map(String::as_str).collect()
}

/// The key of a snapshot; `None`: the name is not valid.
fn key(owner: &SnapshotOwner, name: &str) -> Option<Path> {
    let prefix = prefix(owner);
    let key = if owner.folders.is_empty() { name.to_owned() } else { format!("{prefix}/{name}") };
    Path::parse(key).ok().filter(|_| is_name(name))
}

fn checksum_key(path: &Path) -> object_store::Result<Path> {
    Ok(Path::parse(format!("{path}{CHECKSUM_SUFFIX}"))?)
}

fn described(name: String, object: &ObjectMeta, checksum: Option<String>) -> SnapshotDescription {
    SnapshotDescription { name, created_at: Some(object.last_modified.into()), size: object.size, checksum }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::FETCHED_BYTES;
    use crate::objects::tests::{bucket_of, bucket_with};

    #[tokio::test]
    async fn a_snapshot_is_found_by_the_name_of_its_collection_and_by_its_key() {
        for (name, stored) in [("Bücher", "B%C3%BCcher"), ("50%", "50%25"), ("a#[b]", "a%23%5Bb%5D")] {
            let owner = SnapshotOwner::collection(name);
            assert_eq!(key(&owner, "a.snapshot").unwrap().as_ref(), format!("{stored}/a.snapshot"));
            let route = format!("/archive/{}/a.snapshot", stored.replace('%', "%25"));
            let routes = axum::Router::new().route(&route, axum::routing::get(async || "data"));
            let bucket = Bucket::open(&bucket_with(routes).await).unwrap();
            for (folder, is_found) in [(name, true), (stored, true), ("other", false)] {
                let opened = bucket.open_location(&format!("{folder}/a.snapshot")).await.unwrap();
                assert_eq!(opened.is_some(), is_found, "{folder}");
            }
        }
    }

    #[tokio::test]
    async fn a_snapshot_is_downloaded_in_parts() {
        let whole = [vec![1; FETCHED_BYTES as usize], vec![2; 5]].concat();
        let bucket = Bucket::open(&bucket_of(whole.clone()).await).unwrap();
        let body = bucket.open_one(&SnapshotOwner::node(), "a.snapshot").await.unwrap().unwrap();
        assert_eq!((body.name.as_str(), body.size), ("a.snapshot", Some(whole.len() as u64)));
        let chunks: Vec<Vec<u8>> = body.chunks.try_collect().await.unwrap();
        assert!(chunks.concat() == whole);
    }
}
