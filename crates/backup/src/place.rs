//! The directory or bucket in which snapshots and backups are kept. Code that uses a [`Place`] works with both.

use std::fs::{self, Metadata};
use std::io;
use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use futures::{StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload};
use parking_lot::Mutex;
use quiver_core::memory::RequestMemory;
use quiver_runtime::task;
use tokio_util::io::ReaderStream;

use crate::download::{Chunks, Digest};
use crate::objects::{CHUNK_BYTES, FETCHED_AT_ONCE_MAX, FETCHED_BYTES, PartSize, found, in_parts, upload};
use crate::{EngineError, S3Settings};

/// A directory or a bucket, or a part of one.
#[derive(Clone)]
pub(crate) enum Place {
    Directory(PathBuf),
    Bucket(Arc<dyn ObjectStore>),
}

/// Describes a file or an object.
pub(crate) struct Object {
    pub(crate) name: String,
    pub(crate) size: u64,
    pub(crate) modified_at: Option<SystemTime>,
}

impl Place {
    /// The bucket is not contacted before its first use.
    pub(crate) fn bucket(settings: &S3Settings) -> io::Result<Place> {
        settings.open().map(Place::Bucket)
    }

    /// Returns the place below these nested directories. A bucket has their names percent-encoded.
    pub(crate) fn within(&self, names: &[String]) -> Place {
        match self {
            Place::Directory(path) => Place::Directory(names.iter().fold(path.clone(), |path, name| path.join(name))),
            Place::Bucket(store) => {
                let prefix: Path = names.iter().map(String::as_str).collect();
                Place::Bucket(Arc::new(PrefixStore::new(Arc::clone(store), prefix)))
            }
        }
    }

    /// Fails while the directory is missing. It is never created here, because its file system may just not be mounted.
    pub(crate) async fn store(&self) -> io::Result<Arc<dyn ObjectStore>> {
        match self.clone() {
            Place::Bucket(store) => Ok(store),
            Place::Directory(path) => {
                blocking(move || {
                    if !path.is_dir() {
                        let what = format!("the directory {} does not exist: mount or create it", path.display());
                        return Err(io::Error::new(io::ErrorKind::NotFound, what));
                    }
                    let store = LocalFileSystem::new_with_prefix(path).map_err(io::Error::other)?;
                    Ok(Arc::new(store.with_fsync(true)) as Arc<dyn ObjectStore>)
                })
                .await
            }
        }
    }

    /// Lists the objects at the top level. Symbolic links are left out, because they could lead anywhere.
    pub(crate) async fn list(&self) -> io::Result<Vec<Object>> {
        match self.clone() {
            Place::Bucket(store) => {
                let listed = store.list_with_delimiter(None).await.map_err(io::Error::other)?;
                Ok(listed.objects.into_iter().map(Object::in_bucket).collect())
            }
            Place::Directory(path) => {
                blocking(move || {
                    let entries =
                        existing(fs::read_dir(path))?.into_iter().flatten().collect::<io::Result<Vec<_>>>()?;
                    Ok(entries.iter().filter_map(|entry| Object::of_file(&entry.path())).collect())
                })
                .await
            }
        }
    }

    /// Describes one object. A symbolic link counts as missing.
    pub(crate) async fn head(&self, key: &Path) -> io::Result<Option<Object>> {
        match self {
            Place::Bucket(store) => Ok(found(store.head(key).await).map_err(io::Error::other)?.map(Object::in_bucket)),
            Place::Directory(path) => {
                let path = path.join(key.as_ref());
                blocking(move || Ok(Object::of_file(&path))).await
            }
        }
    }

    /// Returns the data of an object of this size. An open file can be read to its end even if it is deleted.
    pub(crate) async fn read(&self, key: Path, size: u64) -> io::Result<Chunks> {
        self.read_in_parts(key, size, FETCHED_AT_ONCE_MAX).await
    }

    /// Charges a request for the buffers of a read, and returns how many parts of an object there is room to fetch at once.
    pub(crate) fn reserve_read(&self, memory: &RequestMemory) -> Result<usize, EngineError> {
        // A body is charged three times its size. So many copies of each chunk of a file exist at once.
        let reserve = |parts: usize| {
            memory.release();
            let bytes = match self {
                Place::Directory(_) => CHUNK_BYTES,
                Place::Bucket(_) => (parts + 1) * FETCHED_BYTES as usize / 3,
            };
            memory.add_body(bytes).map(|()| parts)
        };
        Ok(reserve(FETCHED_AT_ONCE_MAX).or_else(|_| reserve(1))?)
    }

    /// Like [`Place::read`], with a limit for the parts of an object in a bucket that are fetched at once.
    pub(crate) async fn read_in_parts(&self, key: Path, size: u64, parts_at_once: usize) -> io::Result<Chunks> {
        Ok(match self {
            Place::Bucket(store) => {
                in_parts(Arc::clone(store), key, size, parts_at_once).map_err(io::Error::other).boxed()
            }
            Place::Directory(path) => {
                let path = path.join(key.as_ref());
                let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
                let file = tokio::fs::File::open(&path).await.map_err(named)?;
                ReaderStream::with_capacity(file, CHUNK_BYTES).map_ok(Vec::from).boxed()
            }
        })
    }

    /// Copies an object of this size to the key `to`, and reads the copy back. With a `checksum`, it copies only an intact object.
    pub(crate) async fn copy_from(
        &self,
        (source, from): (&Place, &Path),
        size: u64,
        checksum: Option<u32>,
        to: &Path,
    ) -> io::Result<()> {
        let copy = async {
            let store = self.store().await?;
            if size == 0 {
                return store.put(to, PutPayload::default()).await.map(drop).map_err(io::Error::other);
            }
            let (digest, failure) = (Mutex::new(Digest::default()), Mutex::new(None));
            // The stream ends at the first error, and the verdict then aborts the upload.
            let chunks = source
                .read(from.clone(), size)
                .await?
                .scan((), |(), chunk| {
                    let chunk =
                        chunk.inspect(|chunk| digest.lock().add(chunk)).map_err(|error| *failure.lock() = Some(error));
                    std::future::ready(chunk.ok())
                })
                .boxed();
            let verdict = async {
                let digest = digest.lock();
                let checksum = checksum.unwrap_or(digest.checksum());
                failure.lock().take().map_or_else(|| digest.check(size, checksum), Err).map(|()| checksum)
            };
            let checksum =
                upload(&*store, to, PartSize::of_file(size), chunks, verdict).await.map_err(io::Error::other)??;
            let verified = async { Digest::of(self.read(to.clone(), size).await?).await?.check(size, checksum) }.await;
            if verified.is_err() {
                // The next attempt would otherwise take it for a finished copy.
                let _ = store.delete(to).await;
            }
            verified
        };
        copy.await.map_err(|error| io::Error::other(format!("cannot copy {from}: {error}")))
    }
}

impl Object {
    fn in_bucket(object: ObjectMeta) -> Object {
        let name = object.location.filename().unwrap_or_default().to_owned();
        Object { name, size: object.size, modified_at: Some(object.last_modified.into()) }
    }

    fn of_file(path: &FilePath) -> Option<Object> {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let file = fs::symlink_metadata(path).ok().filter(Metadata::is_file)?;
        Some(Object { name, size: file.len(), modified_at: file.modified().ok() })
    }
}

/// Returns `None` if the file does not exist, or was deleted meanwhile.
pub(crate) fn existing<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    task::spawn_blocking(work).await.map_err(io::Error::other)?
}
