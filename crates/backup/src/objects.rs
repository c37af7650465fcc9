//! Moves large objects to and from a bucket or a directory, for snapshots and for backups. Memory use does not depend on their size.

use std::io;
use std::path::Path as FilePath;
use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload, PutPayloadMut};
use tokio_util::io::ReaderStream;

/// The number of bytes that are read from a file at once.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;
/// The usual size of a part of an upload.
const PART_BYTES: usize = 32 << 20;
/// The size of a file is known, so its parts can be smaller.
const FILE_PART_BYTES_MIN: usize = 16 << 20;
/// S3 and Google Cloud Storage allow no more parts than this.
const PARTS_MAX: u64 = 10_000;
/// After this many parts (156 GiB), each [`PartSize::Growing`] is larger than the one before. All parts together then have 6 TiB.
const EQUAL_PARTS: usize = 5_000;
const PART_GROWTH_BYTES: usize = 512 << 10;
/// Parts that are uploaded at once; each is held in memory.
pub(crate) const PARTS_AT_ONCE_MAX: usize = 2;
/// Size of the parts in which an object is fetched, and how many are at once; each is held in memory.
pub(crate) const FETCHED_BYTES: u64 = 4 << 20;
pub(crate) const FETCHED_AT_ONCE_MAX: usize = 8;

/// The sizes of the parts of an upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartSize {
    /// All parts but the last have this many bytes.
    Equal(usize),
    /// The later parts of a large object grow.
    Growing,
}

impl PartSize {
    pub(crate) fn of_file(bytes: u64) -> PartSize {
        PartSize::Equal(FILE_PART_BYTES_MIN.max(bytes.div_ceil(PARTS_MAX) as usize))
    }

    /// Chooses for an object whose size is not known in advance. Cloudflare R2 rejects parts of different sizes, so it gets larger
    /// ones from the start, which are enough for 625 GiB.
    pub(crate) fn of_stream(endpoint_url: Option<&str>) -> PartSize {
        match endpoint_url.is_some_and(|url| url.contains(".r2.cloudflarestorage.com")) {
            true => PartSize::Equal(2 * PART_BYTES),
            false => PartSize::Growing,
        }
    }

    pub(crate) fn bytes(self, number: usize) -> usize {
        match self {
            PartSize::Equal(bytes) => bytes,
            PartSize::Growing => PART_BYTES + number.saturating_sub(EQUAL_PARTS) * PART_GROWTH_BYTES,
        }
    }
}

/// Uploads the chunks, and then waits for the `verdict` of their producer, which it returns. The object exists only if both succeed.
pub(crate) async fn upload<T, E>(
    store: &dyn ObjectStore,
    path: &Path,
    part_size: PartSize,
    chunks: impl Stream<Item = Vec<u8>>,
    verdict: impl Future<Output = Result<T, E>>,
) -> object_store::Result<Result<T, E>> {
    let mut upload = store.put_multipart(path).await?;
    let sent = async {
        let mut size = 0;
        let sending = parts(chunks, part_size).map(|part| {
            size += part.content_length() as u64;
            upload.put_part(part)
        });
        sending.buffer_unordered(PARTS_AT_ONCE_MAX).try_collect::<()>().await?;
        let verdict = verdict.await;
        if verdict.is_ok()
            && let Err(error) = upload.complete().await
        {
            // Azure refuses the retry of this request if it has succeeded and only its response was lost.
            let may_be_complete = error.to_string().contains("InvalidBlockList");
            if !may_be_complete || !store.head(path).await.is_ok_and(|object| object.size == size) {
                return Err(error);
            }
        }
        Ok(verdict)
    };
    let sent = sent.await;
    // Parts that remain cost money.
    if !matches!(sent, Ok(Ok(_)))
        && let Err(error) = upload.abort().await
    {
        tracing::warn!(%error, "cannot abort a failed upload: delete its parts from the bucket");
    }
    sent
}

/// Uploads a file.
pub(crate) async fn upload_file(store: &dyn ObjectStore, path: &Path, file: &FilePath) -> io::Result<()> {
    let (failure, mut failures) = tokio::sync::mpsc::unbounded_channel();
    let file = tokio::fs::File::open(file).await?;
    let part_size = PartSize::of_file(file.metadata().await?.len());
    let chunks = ReaderStream::with_capacity(file, CHUNK_BYTES);
    // The stream ends after an error.
    let chunks = chunks.map(move |chunk| chunk.map(Vec::from).map_err(|error| failure.send(error)).unwrap_or_default());
    let verdict = async move { failures.try_recv().map_or(Ok(()), Err) };
    upload(store, path, part_size, chunks, verdict).await.map_err(io::Error::other)?
}

/// The data of an object of this size, with a request for each part. When a connection breaks, a request is sent again only if it
/// began a few minutes ago at most: one for all of a large object would often fail.
pub(crate) fn in_parts(
    store: Arc<dyn ObjectStore>,
    path: Path,
    size: u64,
    parts_at_once: usize,
) -> BoxStream<'static, object_store::Result<Vec<u8>>> {
    let part = move |start: u64| {
        let (store, path) = (Arc::clone(&store), path.clone());
        async move { store.get_range(&path, start..size.min(start + FETCHED_BYTES)).await.map(Vec::from) }
    };
    let starts = (0..size).step_by(FETCHED_BYTES as usize);
    futures::stream::iter(starts).map(part).buffered(parts_at_once).boxed()
}

/// Joins and splits chunks to the sizes of an upload's parts.
fn parts(chunks: impl Stream<Item = Vec<u8>>, size: PartSize) -> impl Stream<Item = PutPayload> {
    futures::stream::unfold(
        (Box::pin(chunks.fuse()), Vec::new(), 0),
        move |(mut chunks, mut chunk, number)| async move {
            let mut part = PutPayloadMut::new();
            let mut room = size.bytes(number);
            while room > 0 {
                if chunk.is_empty() {
                    let Some(next) = chunks.next().await else { break };
                    chunk = next;
                }
                let rest = chunk.split_off(room.min(chunk.len()));
                room -= chunk.len();
                part.push(std::mem::replace(&mut chunk, rest).into());
            }
            (!part.is_empty()).then(|| (part.freeze(), (chunks, chunk, number + 1)))
        },
    )
}

/// `None`: there is no such object, or none any more.
pub(crate) fn found<T>(outcome: object_store::Result<T>) -> object_store::Result<Option<T>> {
    match outcome {
        Ok(value) => Ok(Some(value)),
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use axum::Router;
    use axum::http::{HeaderMap, Method, StatusCode, header};
    use axum::response::IntoResponse;
    use object_store::local::LocalFileSystem;

    use super::*;
    use crate::S3Settings;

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
        quiver_tls::install_provider();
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
    async fn a_file_that_cannot_be_read_leaves_no_object() {
        let folder = tempfile::tempdir().unwrap();
        let store = LocalFileSystem::new_with_prefix(folder.path()).unwrap();
        // A directory can be opened, but not read.
        upload_file(&store, &Path::from("state"), folder.path()).await.unwrap_err();
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn an_upload_whose_completion_azure_refuses_has_succeeded_if_the_object_is_whole() {
        let respond = async |method: Method, uri: axum::http::Uri| match uri.query() {
            Some("comp=blocklist") => (StatusCode::BAD_REQUEST, "<Code>InvalidBlockList</Code>").into_response(),
            _ => {
                let headers = [("etag", "1"), ("last-modified", "Fri, 01 Jan 2027 00:00:00 GMT")];
                (headers, if method == Method::HEAD { "data" } else { "" }).into_response()
            }
        };
        let (bucket, secret_key) = ("az://c@a".to_owned(), Some("a2V5".to_owned()));
        let settings = S3Settings { bucket, secret_key, ..bucket_with(Router::new().fallback(respond)).await };
        let (store, path) = (settings.open().unwrap(), Path::from("object"));
        for (content, is_whole) in [("data", true), ("other data", false)] {
            let chunks = futures::stream::iter([content.into()]);
            let outcome = upload(&*store, &path, PartSize::Growing, chunks, async { Ok::<(), ()>(()) }).await;
            assert_eq!(outcome.is_ok(), is_whole, "{outcome:?}");
        }
    }

    #[test]
    fn the_largest_upload_has_more_than_6_tib() {
        let sizes = || (0..10_000).map(|number| PartSize::of_stream(None).bytes(number));
        assert!(sizes().sum::<usize>() > 6 << 40);
        assert!(sizes().all(|bytes| bytes <= 4_000 << 20), "Azure's largest block");
    }

    #[test]
    fn files_and_uploads_to_r2_have_parts_of_equal_size() {
        let r2 = PartSize::of_stream(Some("https://account.eu.r2.cloudflarestorage.com"));
        for (size, bytes) in [(PartSize::of_file((1 << 40) + 1), (1 << 40) + 1), (r2, 625 << 30)] {
            assert_eq!(size.bytes(0), size.bytes(9_999));
            assert!(10_000 * size.bytes(0) >= bytes);
        }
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
            let parts: Vec<PutPayload> =
                parts(futures::stream::iter(pieces.clone()), PartSize::Growing).collect().await;
            assert_eq!(parts.iter().map(PutPayload::content_length).collect::<Vec<_>>(), want);
            let sent: Vec<_> = parts.iter().flatten().cloned().collect();
            assert!(sent.concat() == pieces.concat());
        }
    }
}
