//! Images in the archive.
//!
//! The object `CLUSTER/images/NAME` is a tar file of the directory that [`Replica::export`](quiver_shard::Replica::export) writes. Its size and
//! checksum are in the `meta` state. Images are streamed in both directions, so their size affects neither memory nor temporary files.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufWriter, Write};
use std::path::Path as FilePath;

use futures::{Stream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore};
use quiver_cluster::{Image, ImageName};
use quiver_runtime::task;
use quiver_shard::ImageLoader;
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::unavailable;
use crate::Error;
use crate::backups::archive::Archive;
use crate::backups::failed;
use crate::download::{CHUNKS_AHEAD, Chunks, Digest, Download};
use crate::objects::{CHUNK_BYTES, PartSize, found, upload};
use crate::place::Place;

pub(super) const IMAGES: &str = "images";

/// Returns the key of an image's object.
pub(super) fn image_path(cluster: &str, name: ImageName) -> Path {
    Path::from(format!("{cluster}/{IMAGES}/{name}"))
}

fn unreadable(cluster: &str, image: &Image, why: impl std::fmt::Display) -> String {
    format!("cannot read the image {} in the archive: {why}", image_path(cluster, image.name))
}

/// Returns whether an object has this size and can be read. A listing also shows objects that a policy or their storage class makes unreadable.
pub(super) async fn is_readable(place: &Place, path: &Path, size: u64) -> bool {
    let (Ok(store), options) = (place.store().await, GetOptions::new().with_range(Some(0..1))) else { return false };
    match store.get_opts(path, options).await {
        Ok(object) => object.meta.size == size && object.bytes().await.is_ok(),
        Err(_) => false,
    }
}

/// Returns the size of each image in a directory.
pub(super) async fn image_sizes(place: &Place, directory: &str) -> Result<BTreeMap<ImageName, u64>, Error> {
    let listed = place.store().await.map_err(failed)?.list(Some(&Path::from(format!("{directory}/{IMAGES}"))));
    let named = listed.try_filter_map(|object| {
        let name = object.location.filename().and_then(|name| name.parse().ok());
        std::future::ready(Ok(name.map(|name| (name, object.size))))
    });
    named.try_collect().await.map_err(failed)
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
        let bytes: u64 = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
        let (transfer, (sender, chunks)) = (self.transfers.for_upload(bytes).await, mpsc::channel(CHUNKS_AHEAD));
        let packing = task::spawn_blocking(move || pack(folder.path(), sender));
        let packed = async { packing.await.map_err(io::Error::other)? };
        let path = image_path(cluster, image.name);
        let sent = async {
            // The margin is for the headers of the tar file.
            let part_size = PartSize::of_file(bytes + bytes / 16);
            upload(&*self.place().store().await?, &path, part_size, received(chunks), packed)
                .await
                .map_err(io::Error::other)?
        };
        let digest =
            sent.await.map_err(|why| unavailable(format!("cannot write the image {path} to the archive: {why}")))?;
        drop(transfer);
        metrics::counter!("quiver_archived_bytes_total").increment(bytes);
        let image = Image { size: digest.size, checksum: digest.checksum(), ..image };
        self.verify_image(cluster, &image).await.map(|()| image)
    }

    /// Copies an image of the cluster `from` to a new name, and reads the copy back.
    pub(super) async fn copy_image(
        &self,
        (from, image): (&str, &Image),
        cluster: &str,
        name: ImageName,
    ) -> Result<Image, Error> {
        let (place, path) = self.find_image(from, image).await.unwrap_or((self.place(), image_path(from, image.name)));
        let _transfer = self.transfers.for_copy(place, image.size).await;
        let copied =
            self.place().copy_from((place, &path), image.size, Some(image.checksum), &image_path(cluster, name)).await;
        copied.map_err(|why| unavailable(unreadable(from, image, why)))?;
        metrics::counter!("quiver_archived_bytes_total").increment(image.size);
        Ok(Image { name, ..image.clone() })
    }

    /// Returns where an image can be read. Its name is unique, so it may be in any directory, such as the one that `cluster` has left.
    pub(in crate::backups) async fn find_image(&self, cluster: &str, image: &Image) -> Option<(&Place, Path)> {
        let own = image_path(cluster, image.name);
        if is_readable(self.place(), &own, image.size).await {
            return Some((self.place(), own));
        }
        for (place, directory) in self.all_directories().await {
            let path = image_path(&directory, image.name);
            if is_readable(place, &path, image.size).await {
                return Some((place, path));
            }
        }
        None
    }

    /// Returns the data of an image. It is looked for elsewhere only if `cluster` lacks it.
    async fn read_image(&self, cluster: &str, image: &Image) -> io::Result<Chunks> {
        let begun = async {
            let mut chunks = self.place().read(image_path(cluster, image.name), image.size).await?;
            let first = chunks.try_next().await?;
            Ok::<_, io::Error>(futures::stream::iter(first.map(Ok)).chain(chunks).boxed())
        };
        match begun.await {
            Ok(chunks) => Ok(chunks),
            Err(error) => {
                let (place, path) = self.find_image(cluster, image).await.ok_or(error)?;
                place.read(path, image.size).await
            }
        }
    }

    /// Reads an image, and fails unless it has the right size and checksum.
    pub(super) async fn verify_image(&self, cluster: &str, image: &Image) -> Result<(), Error> {
        let _transfer = self.transfers.for_verifying(self.place(), image.size).await;
        let verified = async {
            let chunks = self.place().read(image_path(cluster, image.name), image.size).await?;
            Digest::of(chunks).await?.check(image.size, image.checksum)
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
        let read = |archive: Archive, cluster: String, image: Image| async move {
            archive.transfers.load(archive.place(), image.size, archive.read_image(&cluster, &image)).await
        };
        let mut download = Download::start(read(self.clone(), cluster.to_owned(), image.clone()), runtime, is_wanted);
        let unpacked = unpack(&mut download, loader);
        unpacked
            .and_then(|()| download.digest.check(image.size, image.checksum))
            .map_err(|why| unreadable(cluster, image, why))
    }

    /// Returns the size of each image of a cluster.
    pub(in crate::backups) async fn image_sizes(&self, cluster: &str) -> Result<BTreeMap<ImageName, u64>, Error> {
        image_sizes(self.place(), cluster).await
    }

    pub(super) async fn delete_images(&self, cluster: &str, names: Vec<ImageName>) -> Result<(), Error> {
        let paths: Vec<_> = names.into_iter().map(|name| Ok(image_path(cluster, name))).collect();
        let deleted = self.store().await?.delete_stream(futures::stream::iter(paths).boxed());
        deleted.map(found).try_for_each(|_| std::future::ready(Ok(()))).await.map_err(failed)
    }
}
