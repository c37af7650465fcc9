//! Images in the archive.
//!
//! The object `CLUSTER/images/NAME` is a tar file of the directory that [`Replica::export`](quiver_shard::Replica::export) writes. Its size and
//! checksum are in the `meta` state. Images are streamed in both directions, so their size affects neither memory nor temporary files.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufWriter, Cursor, Read, Write};
use std::path::Path as FilePath;

use futures::{Stream, StreamExt, TryStreamExt};
use object_store::ObjectStore;
use object_store::path::Path;
use quiver_cluster::{Image, ImageName};
use quiver_runtime::task;
use quiver_shard::ImageLoader;
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::{CHECK_INTERVAL, unavailable};
use crate::Error;
use crate::backups::archive::Archive;
use crate::backups::failed;
use crate::objects::{CHUNK_BYTES, PartSize, found, upload};

pub(super) const IMAGES: &str = "images";

/// The number of chunks that are buffered between the network and the disk.
const CHUNKS_AHEAD: usize = 4;

/// Returns the key of an image's object.
pub(super) fn image_path(cluster: &str, name: ImageName) -> Path {
    Path::from(format!("{cluster}/{IMAGES}/{name}"))
}

fn unreadable(cluster: &str, image: &Image, why: impl std::fmt::Display) -> String {
    format!("cannot read the image {} in the archive: {why}", image_path(cluster, image.name))
}

/// The size and the checksum of the bytes seen so far.
#[derive(Clone, Default)]
struct Digest {
    size: u64,
    crc: crc32fast::Hasher,
}

impl Digest {
    fn add(&mut self, bytes: &[u8]) {
        self.size += bytes.len() as u64;
        self.crc.update(bytes);
    }

    fn check(self, image: &Image) -> io::Result<()> {
        match (self.size, self.crc.finalize()) == (image.size, image.checksum) {
            true => Ok(()),
            false => Err(io::Error::other("it is corrupted, as its size or its checksum has changed")),
        }
    }
}

/// Passes what is written on to an upload.
struct Sender(mpsc::Sender<Vec<u8>>, Digest);

impl Write for Sender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.add(bytes);
        self.0.blocking_send(bytes.to_vec()).map_err(|_| io::Error::other("the upload has ended"))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a download, and gives up once it is not wanted any more.
struct Download<'a> {
    chunks: mpsc::Receiver<io::Result<Vec<u8>>>,
    current: Cursor<Vec<u8>>,
    digest: Digest,
    runtime: &'a Handle,
    is_wanted: &'a dyn Fn() -> bool,
}

impl Read for Download<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.current.position() == self.current.get_ref().len() as u64 {
            if !(self.is_wanted)() {
                return Err(io::Error::other("it is not needed any more"));
            }
            match self.runtime.block_on(async { tokio::time::timeout(CHECK_INTERVAL, self.chunks.recv()).await }) {
                Ok(Some(chunk)) => {
                    self.current = Cursor::new(chunk?);
                    self.digest.add(self.current.get_ref());
                }
                Ok(None) => break,
                Err(_) => {}
            }
        }
        self.current.read(into)
    }
}

fn pack(folder: &FilePath, chunks: mpsc::Sender<Vec<u8>>) -> io::Result<Digest> {
    let mut tar = tar::Builder::new(BufWriter::with_capacity(CHUNK_BYTES, Sender(chunks, Digest::default())));
    tar.sparse(false);
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        tar.append_path_with_name(entry.path(), entry.file_name())?;
    }
    Ok(tar.into_inner()?.into_inner().map_err(io::IntoInnerError::into_error)?.1)
}

fn unpack(download: &mut Download<'_>, loader: &mut ImageLoader) -> io::Result<()> {
    for entry in tar::Archive::new(&mut *download).entries()? {
        let mut entry = entry?;
        let (name, len) = (entry.path()?.to_string_lossy().into_owned(), entry.size());
        loader.add(&name, len, &mut entry).map_err(|error| match error {
            // The advice of this error is about the node's own data.
            quiver_storage::StorageError::Damaged { what, .. } => io::Error::other(format!("it is corrupted: {what}")),
            error => io::Error::other(error),
        })?;
    }
    io::copy(download, &mut io::sink()).map(drop)
}

fn received(chunks: mpsc::Receiver<Vec<u8>>) -> impl Stream<Item = Vec<u8>> {
    futures::stream::unfold(chunks, |mut chunks| async move { chunks.recv().await.map(|chunk| (chunk, chunks)) })
}

impl Archive {
    /// Uploads the files in `folder` as `image`, and reads them back. It returns the image with its size and its checksum.
    pub(super) async fn put_image(&self, cluster: &str, folder: TempDir, image: Image) -> Result<Image, Error> {
        let files = fs::read_dir(folder.path()).map_err(failed)?.flatten();
        let bytes = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
        let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
        let packing = task::spawn_blocking(move || pack(folder.path(), sender));
        let packed = async { packing.await.map_err(io::Error::other)? };
        let Digest { size, crc } = self.put_chunks(cluster, image.name, bytes, chunks, packed).await?;
        let image = Image { size, checksum: crc.finalize(), ..image };
        self.verify_image(cluster, &image).await.map(|()| image)
    }

    /// Copies an image of the cluster `from` to a new name, and reads the copy back.
    pub(super) async fn copy_image(
        &self,
        (from, image): (&str, &Image),
        cluster: &str,
        name: ImageName,
    ) -> Result<Image, Error> {
        let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
        let reading = async move {
            let (mut source, mut digest) =
                (self.0.read(image_path(from, image.name), image.size).await?, Digest::default());
            while let Some(chunk) = source.try_next().await? {
                digest.add(&chunk);
                // If the upload has failed, it reports why.
                if sender.send(chunk).await.is_err() {
                    return Ok(());
                }
            }
            digest.check(image)
        };
        let (read, sent) =
            futures::join!(reading, self.put_chunks(cluster, name, image.size, chunks, async { Ok(()) }));
        read.map_err(|why: io::Error| unavailable(unreadable(from, image, why))).and(sent)?;
        let copy = Image { name, ..image.clone() };
        self.verify_image(cluster, &copy).await.map(|()| copy)
    }

    async fn put_chunks<T>(
        &self,
        cluster: &str,
        name: ImageName,
        about_bytes: u64,
        chunks: mpsc::Receiver<Vec<u8>>,
        verdict: impl Future<Output = io::Result<T>>,
    ) -> Result<T, Error> {
        let path = image_path(cluster, name);
        let sent = async {
            // The margin is for the headers of the tar file.
            let part_size = PartSize::of_file(about_bytes + about_bytes / 16);
            upload(&*self.0.store().await?, &path, part_size, received(chunks), verdict)
                .await
                .map_err(io::Error::other)?
        };
        let done =
            sent.await.map_err(|why| unavailable(format!("cannot write the image {path} to the archive: {why}")))?;
        metrics::counter!("quiver_archived_bytes_total").increment(about_bytes);
        Ok(done)
    }

    /// Reads an image, and fails unless it has the right size and checksum.
    pub(super) async fn verify_image(&self, cluster: &str, image: &Image) -> Result<(), Error> {
        let verified = async {
            let (mut chunks, mut digest) =
                (self.0.read(image_path(cluster, image.name), image.size).await?, Digest::default());
            while let Some(chunk) = chunks.try_next().await? {
                digest.add(&chunk);
            }
            digest.check(image)
        };
        verified.await.map_err(|why| unavailable(unreadable(cluster, image, why)))
    }

    /// Passes the files of an image to `loader`, and verifies them. It blocks.
    pub(in crate::backups) fn load_image(
        &self,
        runtime: &Handle,
        cluster: &str,
        image: &Image,
        is_wanted: &dyn Fn() -> bool,
        loader: &mut ImageLoader,
    ) -> Result<(), String> {
        let ((sender, chunks), place) = (mpsc::channel(CHUNKS_AHEAD), self.0.clone());
        let (path, size) = (image_path(cluster, image.name), image.size);
        let fetch = async move {
            let mut source = futures::stream::once(place.read(path, size)).try_flatten().boxed();
            while let Some(chunk) = source.next().await
                && sender.send(chunk).await.is_ok()
            {}
        };
        let fetching = task::spawn_on(fetch, runtime);
        let mut download =
            Download { chunks, current: Cursor::default(), digest: Digest::default(), runtime, is_wanted };
        let unpacked = unpack(&mut download, loader);
        fetching.abort();
        unpacked.and_then(|()| download.digest.check(image)).map_err(|why| unreadable(cluster, image, why))
    }

    /// Returns the size of each image of a cluster.
    pub(in crate::backups) async fn image_sizes(&self, cluster: &str) -> Result<BTreeMap<ImageName, u64>, Error> {
        let listed = self.store().await?.list(Some(&Path::from(format!("{cluster}/{IMAGES}"))));
        let named = listed.try_filter_map(|object| {
            let name = object.location.filename().and_then(|name| name.parse().ok());
            std::future::ready(Ok(name.map(|name| (name, object.size))))
        });
        named.try_collect().await.map_err(failed)
    }

    pub(super) async fn delete_images(&self, cluster: &str, names: Vec<ImageName>) -> Result<(), Error> {
        let paths: Vec<_> = names.into_iter().map(|name| Ok(image_path(cluster, name))).collect();
        let deleted = self.store().await?.delete_stream(futures::stream::iter(paths).boxed());
        deleted.map(found).try_for_each(|_| std::future::ready(Ok(()))).await.map_err(failed)
    }
}
