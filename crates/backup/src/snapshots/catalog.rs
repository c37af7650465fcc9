//! Lists, opens and deletes the finished snapshots of one owner, in a directory or a bucket. Each has its checksum in an object beside it.

use std::io;

use futures::StreamExt;
use object_store::ObjectStoreExt;
use object_store::path::Path;

use super::store::{CHECKSUM_SUFFIX, is_name};
use super::{SnapshotBody, SnapshotDescription, SnapshotError};
use crate::objects::{FETCHED_AT_ONCE_MAX, found};
use crate::place::{Object, Place, existing};

/// Checksums of a list that are fetched at once.
const CHECKSUMS_AT_ONCE_MAX: usize = 8;

/// The snapshots at the top level of a place.
pub(super) struct Catalog(pub(super) Place);

impl Catalog {
    /// Returns the snapshots in the order of their names.
    pub(super) async fn list(&self) -> io::Result<Vec<SnapshotDescription>> {
        let mut objects = self.0.list().await?;
        objects.retain(|object| is_name(&object.name));
        objects.sort_by(|a, b| a.name.cmp(&b.name));
        let described = futures::stream::iter(objects).map(|object| async move {
            let checksum = self.checksum(&object.name).await;
            described(object, checksum)
        });
        Ok(described.buffered(CHECKSUMS_AT_ONCE_MAX).collect().await)
    }

    /// Describes a snapshot that has just been stored.
    pub(super) async fn describe(&self, name: &str, checksum: String) -> io::Result<SnapshotDescription> {
        let (_, object) = self.find(name).await?.ok_or_else(|| io::Error::other(format!("{name} was deleted")))?;
        Ok(described(object, Some(checksum)))
    }

    /// Returns false if there is no snapshot of this name.
    pub(super) async fn delete(&self, name: &str) -> Result<bool, SnapshotError> {
        // S3 reports success for missing objects.
        let Some((key, _)) = self.find(name).await? else { return Ok(false) };
        let store = self.0.store().await?;
        let is_deleted = found(store.delete(&key).await)?.is_some();
        found(store.delete(&checksum_key(name)?).await)?;
        Ok(is_deleted)
    }

    pub(super) async fn open(&self, name: &str, parts_at_once: usize) -> io::Result<Option<SnapshotBody>> {
        match Path::parse(name) {
            Ok(key) if is_name(name) => self.open_key(key, parts_at_once).await,
            _ => Ok(None),
        }
    }

    /// Opens the object that a user has named by its key, or by the name of its collection, which is percent-encoded in the key.
    pub(super) async fn open_location(&self, location: &str) -> io::Result<Option<SnapshotBody>> {
        let encoded = Some(Path::from(location)).filter(|encoded| encoded.as_ref() != location);
        for key in Path::parse(location).into_iter().chain(encoded) {
            if let Some(body) = self.open_key(key, FETCHED_AT_ONCE_MAX).await? {
                return Ok(Some(body));
            }
        }
        Ok(None)
    }

    async fn open_key(&self, key: Path, parts_at_once: usize) -> io::Result<Option<SnapshotBody>> {
        let Some(Object { name, size, .. }) = self.head(&key).await? else { return Ok(None) };
        Ok(existing(self.0.read_in_parts(key, size, parts_at_once).await)?.map(|chunks| SnapshotBody {
            name,
            size: Some(size),
            chunks,
        }))
    }

    pub(super) async fn find(&self, name: &str) -> io::Result<Option<(Path, Object)>> {
        let Some(key) = Path::parse(name).ok().filter(|_| is_name(name)) else { return Ok(None) };
        Ok(self.head(&key).await?.map(|object| (key, object)))
    }

    /// A missing bucket would look like a deleted snapshot. Only the error of a listing tells them apart.
    async fn head(&self, key: &Path) -> io::Result<Option<Object>> {
        let object = self.0.head(key).await?;
        if let (None, Place::Bucket(store)) = (&object, &self.0)
            && let Err(error) = store.list_with_delimiter(Some(key)).await
            && ["NoSuchBucket", "ContainerNotFound"].iter().any(|code| error.to_string().contains(code))
        {
            return Err(io::Error::other("the bucket or container in `s3_config.bucket` does not exist"));
        }
        Ok(object)
    }

    /// Returns `None` if the checksum is missing or cannot be read, or if a power failure has emptied it.
    async fn checksum(&self, name: &str) -> Option<String> {
        let object = self.0.store().await.ok()?.get(&checksum_key(name).ok()?).await.ok()?;
        Some(String::from_utf8_lossy(&object.bytes().await.ok()?).trim().to_owned()).filter(|text| !text.is_empty())
    }
}

pub(super) fn checksum_key(name: &str) -> object_store::Result<Path> {
    Ok(Path::parse(format!("{name}{CHECKSUM_SUFFIX}"))?)
}

fn described(Object { name, size, modified_at }: Object, checksum: Option<String>) -> SnapshotDescription {
    SnapshotDescription { name, created_at: modified_at, size, checksum }
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;

    use super::*;
    use crate::objects::FETCHED_BYTES;
    use crate::objects::tests::{bucket_of, bucket_with};

    #[tokio::test]
    async fn a_snapshot_is_found_by_the_name_of_its_collection_and_by_its_key() {
        for (name, stored) in [("Bücher", "B%C3%BCcher"), ("50%", "50%25"), ("a#[b]", "a%23%5Bb%5D")] {
            let route = format!("/archive/{}/a.snapshot", stored.replace('%', "%25"));
            let routes = axum::Router::new().route(&route, axum::routing::get(async || "data"));
            let bucket = Catalog(Place::bucket(&bucket_with(routes).await).unwrap());
            assert!(
                Catalog(bucket.0.within(&[name.to_owned()]))
                    .open("a.snapshot", FETCHED_AT_ONCE_MAX)
                    .await
                    .unwrap()
                    .is_some(),
                "{name}"
            );
            for (folder, is_found) in [(name, true), (stored, true), ("other", false)] {
                let opened = bucket.open_location(&format!("{folder}/a.snapshot")).await.unwrap();
                assert_eq!(opened.is_some(), is_found, "{folder}");
            }
        }
    }

    #[tokio::test]
    async fn a_directory_has_any_name_and_its_links_are_ignored() {
        let (root, name) = (tempfile::tempdir().unwrap(), "50% #1\tü".to_owned());
        let directory = root.path().join(&name);
        std::fs::create_dir(&directory).unwrap();
        std::fs::write(directory.join("a.snapshot"), "data").unwrap();
        std::fs::write(directory.join("a.snapshot.checksum"), "ab\n").unwrap();
        std::os::unix::fs::symlink(directory.join("a.snapshot"), root.path().join("link.snapshot")).unwrap();
        let top = Catalog(Place::Directory(root.path().to_owned()));
        assert_eq!(top.list().await.unwrap(), []);
        assert!(
            top.open("link.snapshot", FETCHED_AT_ONCE_MAX).await.unwrap().is_none()
                && !top.delete("link.snapshot").await.unwrap()
        );

        let catalog = Catalog(top.0.within(&[name]));
        let [listed] = &catalog.list().await.unwrap()[..] else { panic!("there is not one snapshot") };
        assert_eq!((listed.name.as_str(), listed.size, listed.checksum.as_deref()), ("a.snapshot", 4, Some("ab")));
        let download = catalog.open("a.snapshot", FETCHED_AT_ONCE_MAX).await.unwrap().unwrap();
        assert!(catalog.delete("a.snapshot").await.unwrap());
        assert_eq!(download.chunks.try_concat().await.unwrap(), b"data");
        assert_eq!(std::fs::read_dir(&directory).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn a_snapshot_is_downloaded_in_parts() {
        let whole = [vec![1; FETCHED_BYTES as usize], vec![2; 5]].concat();
        let bucket = Catalog(Place::bucket(&bucket_of(whole.clone()).await).unwrap());
        let body = bucket.open("a.snapshot", FETCHED_AT_ONCE_MAX).await.unwrap().unwrap();
        assert_eq!((body.name.as_str(), body.size), ("a.snapshot", Some(whole.len() as u64)));
        let chunks: Vec<Vec<u8>> = body.chunks.try_collect().await.unwrap();
        assert!(chunks.concat() == whole);
    }
}
