//! Seals a shard in a snapshot, so that the cluster that has made it can install it as an image.
//!
//! The node that writes the shard derives a key from its secret and a random salt. With that key it encrypts the versions of the points and
//! the files of its checkpoint, by AES-256-GCM. The points stay readable, but each block of them is authenticated together with its versions.
//! The number of a sealed block is its nonce, so none can be dropped, repeated or moved.
//!
//! A signature would prove as much. But a checkpoint may have remains of deleted points, which the recipient of a snapshot must not see.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::sync::mpsc;
use std::thread;

use futures::executor::block_on;
use quiver_cluster::{NodeId, PartKey};
use quiver_model::{CollectionConfig, PointVersion};
use quiver_shard::ImageLoader;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::sync::Semaphore;

use super::SnapshotError;
use super::format::{KIND_POINTS, KIND_SEAL, KIND_SEALED, read_block, write_block};

/// A block has at most this much of a file.
const FILE_PIECE_BYTES: u64 = 1 << 20;

const BROKEN: SnapshotError = SnapshotError::Damaged("a sealed shard has been changed");

/// The key of one shard in one snapshot.
#[derive(Clone, Serialize, Deserialize)]
pub struct SealKey(Vec<u8>);

/// The readable beginning of a shard's first block. Its encrypted [`Label`] follows.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Seal {
    pub(super) node: NodeId,
    pub(super) salt: u128,
}

/// What a sealed shard belongs to, as JSON. The headers of the file are not sealed, and must agree with it.
#[derive(Serialize, Deserialize)]
pub(super) struct Label {
    pub(super) config: CollectionConfig,
    /// The shard key, the range of hash slots, and the number of ranges.
    pub(super) place: (PartKey, usize, usize),
    /// No version of a point or in the checkpoint is above this log index.
    pub(super) index: u64,
}

/// The content of the other sealed blocks. New variants must be added at the end.
#[derive(Serialize, Deserialize)]
enum Piece {
    /// Those of the preceding block of points.
    Versions(Vec<[PointVersion; 2]>),
    /// The next bytes of the file with this name follow.
    File(String),
    End,
}

/// Encrypts or decrypts the blocks of a shard in their order.
struct Cipher {
    key: LessSafeKey,
    count: u64,
}

impl SealKey {
    pub(super) fn derive(secret: &[u8], salt: u128) -> SealKey {
        SealKey(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), &salt.to_le_bytes()).as_ref().to_vec())
    }

    fn cipher(&self) -> Result<Cipher, SnapshotError> {
        Ok(Cipher { key: LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &self.0).or(Err(BROKEN))?), count: 0 })
    }

    /// Decrypts the label in the first block of a shard.
    pub(super) fn label(&self, block: &[u8]) -> Result<Label, SnapshotError> {
        self.cipher()?.label(block)
    }
}

impl Seal {
    pub(super) fn of(block: &[u8]) -> Result<Seal, SnapshotError> {
        postcard::from_bytes(block).or(Err(BROKEN))
    }
}

impl Cipher {
    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.count.to_le_bytes());
        self.count += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    fn encrypt(&mut self, points: &[u8], mut content: Vec<u8>) -> io::Result<Vec<u8>> {
        let nonce = self.next_nonce();
        let outcome = self.key.seal_in_place_append_tag(nonce, Aad::from(points), &mut content);
        outcome.map(|()| content).map_err(|_| io::Error::other("a block is too long"))
    }

    fn decrypt<'a>(&mut self, points: &[u8], content: &'a mut [u8]) -> Result<&'a [u8], SnapshotError> {
        let nonce = self.next_nonce();
        Ok(self.key.open_in_place(nonce, Aad::from(points), content).or(Err(BROKEN))?)
    }

    fn label(&mut self, block: &[u8]) -> Result<Label, SnapshotError> {
        let (_, label) = postcard::take_from_bytes::<Seal>(block).or(Err(BROKEN))?;
        serde_json::from_slice(self.decrypt(&[], &mut label.to_vec())?).or(Err(BROKEN))
    }
}

/// Writes the sealed blocks of one shard.
pub(super) struct Sealer {
    seal: Seal,
    cipher: Cipher,
    label: Label,
    checkpoint: TempDir,
}

impl Sealer {
    /// `checkpoint` has the files of a checkpoint, which must be exported before the points are read.
    pub(super) fn new(
        (node, secret): (NodeId, &[u8]),
        label: Label,
        checkpoint: TempDir,
    ) -> Result<Sealer, SnapshotError> {
        let seal = Seal { node, salt: uuid::Uuid::new_v4().as_u128() };
        Ok(Sealer { seal, cipher: SealKey::derive(secret, seal.salt).cipher()?, label, checkpoint })
    }

    /// Writes the block that precedes the points, which are at this log index.
    pub(super) fn begin(&mut self, out: &mut impl Write, index: u64) -> io::Result<()> {
        self.label.index = self.label.index.max(index);
        let label = self.cipher.encrypt(&[], serde_json::to_vec(&self.label)?)?;
        write_block(out, KIND_SEAL, &[&encoded(&self.seal)?, &label])
    }

    /// Writes the block that follows a block of points.
    pub(super) fn points(
        &mut self,
        out: &mut impl Write,
        points: &[u8],
        versions: Vec<[PointVersion; 2]>,
    ) -> io::Result<()> {
        self.write(out, points, encoded(&Piece::Versions(versions))?)
    }

    /// Writes the blocks that follow all points.
    pub(super) fn finish(mut self, out: &mut impl Write) -> io::Result<()> {
        for entry in fs::read_dir(self.checkpoint.path())? {
            let entry = entry?;
            let (file, piece) =
                (File::open(entry.path())?, Piece::File(entry.file_name().to_string_lossy().into_owned()));
            for _ in 0..file.metadata()?.len().div_ceil(FILE_PIECE_BYTES).max(1) {
                let mut content = encoded(&piece)?;
                (&file).take(FILE_PIECE_BYTES).read_to_end(&mut content)?;
                self.write(out, &[], content)?;
            }
        }
        self.write(out, &[], encoded(&Piece::End)?)
    }

    fn write(&mut self, out: &mut impl Write, points: &[u8], content: Vec<u8>) -> io::Result<()> {
        write_block(out, KIND_SEALED, &[&self.cipher.encrypt(points, content)?])
    }
}

fn encoded(value: &impl Serialize) -> io::Result<Vec<u8>> {
    postcard::to_vec(value).map_err(io::Error::other)
}

/// Passes the blocks of a sealed shard to `loader`, each after it has been authenticated.
pub(crate) fn load_sealed(
    input: &mut impl Read,
    key: &SealKey,
    config: &CollectionConfig,
    is_wanted: &dyn Fn() -> bool,
    loader: &mut ImageLoader,
) -> Result<(), SnapshotError> {
    /// So much is read ahead while a table file is synced.
    const AHEAD_BYTES_MAX: usize = 32 << 20;
    let (mut cipher, store) = (key.cipher()?, loader.store().clone());
    let room = &Semaphore::new(AHEAD_BYTES_MAX);
    let (sender, to_commit) = mpsc::channel();
    let mut sender = Some(sender);
    cipher.label(&read_block(input)?.1)?;
    let mut read = move || {
        while is_wanted() {
            let (points, mut sealed) = match read_block(input)? {
                (KIND_POINTS, points) => (points, read_block(input)?.1),
                (_, sealed) => (Vec::new(), sealed),
            };
            match postcard::take_from_bytes(cipher.decrypt(&points, &mut sealed)?).or(Err(BROKEN))? {
                (Piece::Versions(versions), _) => {
                    let permit = block_on(room.acquire_many(points.len().min(AHEAD_BYTES_MAX) as u32));
                    let queued = (loader.points_of(config, &points, &versions)?, permit);
                    // Sending fails only after a commit has, whose error is returned instead.
                    sender.as_ref().ok_or(BROKEN)?.send(queued).or(Err(BROKEN))?
                }
                (Piece::File(name), mut bytes) => {
                    // No more points follow, so their last tables are synced while the files are written.
                    sender = None;
                    loader.add(&name, bytes.len() as u64, &mut bytes)?
                }
                (Piece::End, _) => return if input.read(&mut [0])? == 0 { Ok(()) } else { Err(BROKEN) },
            }
        }
        Err(io::Error::other("the restore has ended").into())
    };
    // Committing a block takes about as long as preparing the next one.
    thread::scope(|scope| {
        let commit = move || store.commit_sorted(&mut to_commit.into_iter().map(|(points, _permit)| points));
        let committing = thread::Builder::new().name("restoring".to_owned()).spawn_scoped(scope, commit)?;
        let outcome = read();
        drop(read);
        committing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        outcome
    })
}
