//! Reads an object from a thread that may block, and computes its checksum.

use std::io::{self, Cursor, Read};
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use quiver_runtime::task;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// The number of chunks that are buffered between the network and the disk.
pub(crate) const CHUNKS_AHEAD: usize = 4;
/// How often a download that waits for the network checks whether it is still needed.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The data of an object.
pub(crate) type Chunks = BoxStream<'static, io::Result<Vec<u8>>>;

/// The size and the checksum of the bytes seen so far.
#[derive(Clone, Default)]
pub(crate) struct Digest {
    pub(crate) size: u64,
    crc: crc32fast::Hasher,
}

impl Digest {
    pub(crate) async fn of(mut chunks: Chunks) -> io::Result<Digest> {
        let mut digest = Digest::default();
        while let Some(chunk) = chunks.try_next().await? {
            digest.add(&chunk);
        }
        Ok(digest)
    }

    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.size += bytes.len() as u64;
        self.crc.update(bytes);
    }

    pub(crate) fn checksum(&self) -> u32 {
        self.crc.clone().finalize()
    }

    pub(crate) fn check(&self, size: u64, checksum: u32) -> io::Result<()> {
        match (self.size, self.checksum()) == (size, checksum) {
            true => Ok(()),
            false => Err(io::Error::other("it is corrupted, as its size or its checksum has changed")),
        }
    }
}

/// Reads a download, and gives up once it is not wanted any more.
pub(crate) struct Download<'a> {
    fetching: JoinHandle<()>,
    chunks: mpsc::Receiver<io::Result<Vec<u8>>>,
    current: Cursor<Vec<u8>>,
    pub(crate) digest: Digest,
    runtime: &'a Handle,
    is_wanted: &'a dyn Fn() -> bool,
}

impl<'a> Download<'a> {
    pub(crate) fn start(
        source: impl Future<Output = io::Result<Chunks>> + Send + 'static,
        runtime: &'a Handle,
        is_wanted: &'a dyn Fn() -> bool,
    ) -> Download<'a> {
        let ((sender, chunks), mut source) =
            (mpsc::channel(CHUNKS_AHEAD), futures::stream::once(source).try_flatten().boxed());
        let fetch = async move {
            while let Some(chunk) = source.next().await
                && sender.send(chunk).await.is_ok()
            {}
        };
        let fetching = task::spawn_on(fetch, runtime);
        Download { fetching, chunks, current: Cursor::default(), digest: Digest::default(), runtime, is_wanted }
    }
}

impl Drop for Download<'_> {
    fn drop(&mut self) {
        self.fetching.abort();
    }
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
