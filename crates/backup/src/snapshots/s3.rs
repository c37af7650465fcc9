//! Snapshots in a bucket of S3 or a compatible service.
//!
//! A snapshot is uploaded in parts while it is made; its checksum follows as an object beside it. `store` has the layout of the
//! keys.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt};
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{ClientOptions, ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload, PutPayloadMut};
use quiver_engine::Error;
use tokio::sync::mpsc;

use super::s3_settings::S3Settings;
use super::store::{CHECKSUM_SUFFIX, SnapshotOwner, is_name};
use super::{SnapshotBody, SnapshotDescription, SnapshotError};

/// Size of a part of an upload. S3 allows 10,000 parts, and the size of a snapshot is not known in advance: so the later
/// parts of a large one grow.
const PART_BYTES: usize = 32 << 20;
/// Number of parts with equal size, which some services require: 156 GiB.
const EQUAL_PARTS: usize = 5_000;
/// Growth of each later part. All 10,000 parts together have 6 TiB.
const PART_GROWTH_BYTES: usize = 512 << 10;
/// Parts that are uploaded at once; each is held in memory.
const PARTS_AT_ONCE_MAX: usize = 2;
/// Size of the parts in which an object is fetched, and how many are at once; each is held in memory.
const FETCHED_BYTES: u64 = 4 << 20;
const FETCHED_AT_ONCE_MAX: usize = 4;
/// Checksums of a list that are fetched at once.
const CHECKSUMS_AT_ONCE_MAX: usize = 8;
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// Timeout of a request without an answer. It includes the upload of a part, which takes minutes on a slow line. Dead
/// connections are noticed earlier, by TCP.
const ANSWER_MAX: Duration = Duration::from_secs(600);

/// Opens a bucket, which is not contacted before its first use.
pub fn open_bucket(settings: &S3Settings) -> object_store::Result<AmazonS3> {
    let client = ClientOptions::new().with_connect_timeout(CONNECT_MAX).with_timeout_disabled();
    let client = settings.authorities()?.into_iter().fold(client, ClientOptions::with_root_certificate);
    settings.builder(client.with_read_timeout(ANSWER_MAX)).build()
}

/// A bucket for snapshots.
pub(super) struct Bucket {
    name: String,
    store: AmazonS3,
}

impl Bucket {
    pub(super) fn open(settings: &S3Settings) -> object_store::Result<Bucket> {
        Ok(Bucket { name: settings.bucket.clone(), store: open_bucket(settings)? })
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
        let mut upload = self.store.put_multipart(&path).await.map_err(SnapshotError::from)?;
        let sent = async {
            let sending = parts(chunks).map(|part| upload.put_part(part)).buffer_unordered(PARTS_AT_ONCE_MAX);
            sending.try_collect::<()>().await.map_err(SnapshotError::from)?;
            let checksum = checksum.await?;
            upload.complete().await.map_err(SnapshotError::from)?;
            Ok::<_, Error>(checksum)
        };
        let checksum = match sent.await {
            Ok(checksum) => checksum,
            Err(error) => {
                // Parts that remain cost money.
                if let Err(error) = upload.abort().await {
                    tracing::warn!(%error, "cannot abort a failed upload: delete its parts from the bucket");
                }
                return Err(error);
            }
        };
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

    /// The object with this key, as [`in_parts`] has its data.
    pub(super) async fn open_object(&self, key: &str) -> Result<Option<SnapshotBody>, SnapshotError> {
        let Ok(path) = Path::parse(key) else { return Ok(None) };
        let Some(object) = found(self.store.head(&path).await)? else { return Ok(None) };
        let name = path.filename().unwrap_or_default().to_owned();
        let chunks = in_parts(Arc::new(self.store.clone()), path, object.size).map_err(io::Error::other).boxed();
        Ok(Some(SnapshotBody { name, size: Some(object.size), chunks }))
    }
}

/// The data of an object of this size, with a request for each part. When a connection breaks, a request is sent again only if it
/// began a few minutes ago at most: one for all of a large object would often fail.
pub fn in_parts(
    store: Arc<dyn ObjectStore>,
    path: Path,
    size: u64,
) -> BoxStream<'static, object_store::Result<Vec<u8>>> {
    let part = move |start: u64| {
        let (store, path) = (Arc::clone(&store), path.clone());
        async move { store.get_range(&path, start..size.min(start + FETCHED_BYTES)).await.map(Vec::from) }
    };
    let starts = (0..size).step_by(FETCHED_BYTES as usize);
    futures::stream::iter(starts).map(part).buffered(FETCHED_AT_ONCE_MAX).boxed()
}

/// Joins and splits chunks to the sizes of an upload's parts.
fn parts(chunks: &mut mpsc::Receiver<Vec<u8>>) -> impl Stream<Item = PutPayload> {
    futures::stream::unfold((chunks, Vec::new(), 0), |(chunks, mut chunk, number)| async move {
        let mut part = PutPayloadMut::new();
        let mut room = part_bytes(number);
        while room > 0 {
            if chunk.is_empty() {
                let Some(next) = chunks.recv().await else { break };
                chunk = next;
            }
            let rest = chunk.split_off(room.min(chunk.len()));
            room -= chunk.len();
            part.push(std::mem::replace(&mut chunk, rest).into());
        }
        (!part.is_empty()).then(|| (part.freeze(), (chunks, chunk, number + 1)))
    })
}

fn part_bytes(number: usize) -> usize {
    PART_BYTES + number.saturating_sub(EQUAL_PARTS) * PART_GROWTH_BYTES
}

/// `None`: there is no such object, or none any more.
pub fn found<T>(outcome: object_store::Result<T>) -> object_store::Result<Option<T>> {
    match outcome {
        Ok(value) => Ok(Some(value)),
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        Err(error) => Err(error),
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
pub(super) mod tests {
    use axum::Router;
    use axum::http::{HeaderMap, Method, StatusCode, header};
    use axum::response::IntoResponse;

    use super::*;

    /// A bucket that has an object with this content under every key, and gives parts of it only.
    pub(crate) async fn bucket_of(content: Vec<u8>) -> S3Settings {
        let content = Arc::new(content);
        let part = move |method: Method, headers: HeaderMap| async move {
            if method == Method::HEAD {
                return content.to_vec().into_response();
            }
            let range = headers.get(header::RANGE).and_then(|range| range.to_str().ok()?.strip_prefix("bytes="));
            let Some((first, last)) = range.and_then(|range| range.split_once('-')) else {
                return StatusCode::BAD_REQUEST.into_response();
            };
            let (first, last): (usize, usize) = (first.parse().unwrap(), last.parse().unwrap());
            let of_all = [(header::CONTENT_RANGE, format!("bytes {first}-{last}/{}", content.len()))];
            (StatusCode::PARTIAL_CONTENT, of_all, content[first..=last].to_vec()).into_response()
        };
        bucket_with(Router::new().fallback(part)).await
    }

    /// A bucket that answers so.
    pub(crate) async fn bucket_with(answers: Router) -> S3Settings {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move { axum::serve(listener, answers).await });
        // Services install it when they are opened.
        let _ = rustls::crypto::ring::default_provider().install_default();
        S3Settings {
            bucket: "archive".to_owned(),
            region: Some("here".to_owned()),
            access_key: Some("key".to_owned()),
            secret_key: Some("secret".to_owned()),
            endpoint_url: Some(format!("http://{address}")),
            ca_cert: None,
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

    #[test]
    fn the_largest_upload_has_more_than_6_tib() {
        let sizes = || (0..10_000).map(part_bytes);
        assert!(sizes().sum::<usize>() > 6 << 40);
        assert!(sizes().all(|bytes| bytes <= 5 << 30), "S3's largest part");
    }

    #[tokio::test]
    async fn chunks_of_any_size_fill_the_parts_of_an_upload() {
        for (pieces, want) in [
            (vec![], vec![]),
            (vec![1], vec![1]),
            (vec![PART_BYTES], vec![PART_BYTES]),
            (vec![PART_BYTES - 1, 1, 1], vec![PART_BYTES, 1]),
            (vec![7, 2 * PART_BYTES, 5], vec![PART_BYTES, PART_BYTES, 12]),
        ] {
            let pieces: Vec<Vec<u8>> = (1..).zip(pieces).map(|(number, length)| vec![number; length]).collect();
            let (sender, mut chunks) = mpsc::channel(pieces.len().max(1));
            pieces.iter().for_each(|piece| sender.try_send(piece.clone()).unwrap());
            drop(sender);
            let parts: Vec<PutPayload> = parts(&mut chunks).collect().await;
            assert_eq!(parts.iter().map(PutPayload::content_length).collect::<Vec<_>>(), want);
            let sent: Vec<_> = parts.iter().flatten().cloned().collect();
            assert!(sent.concat() == pieces.concat());
        }
    }
}
