//! The random tokens by which a cluster recognizes its own directory in the archive. `backup::backups::ownership` uses them.
//!
//! A copy of a data directory has the tokens of its original, so a node also checks where its data is:
//!
//! - If the directory has another creation time, its files were copied, and the node forgets the tokens.
//! - If the machine has booted since, or the device is another one, the volume may be a clone. The node then trusts its tokens only after a
//!   running original would have replaced the one in the archive.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io};

use parking_lot::Mutex;
use quiver_storage::{LogDb, StorageError};
use serde::{Deserialize, Serialize};

use crate::node_entries::{read_entry, write_entry};

const KEY: &str = "archive tokens";
/// How often the token in the archive is replaced.
pub const TOKEN_INTERVAL: Duration = Duration::from_secs(15);
/// This allows for one failed replacement.
const PROBATION: Duration = Duration::from_secs(35);
/// The number of tokens that are kept. The upload of a former leader may arrive late.
const TOKENS_MAX: usize = 64;

/// Whether a node knows a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Recognition {
    Unknown,
    /// The node knows the token, but may be the clone of a running node.
    Unconfirmed,
    Known,
}

/// Where a data directory is.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Home {
    /// Not every file system records this.
    created_at: Option<SystemTime>,
    boot: String,
    device: u64,
    inode: u64,
}

impl Home {
    fn of(logs: &LogDb) -> io::Result<Home> {
        let (folder, boot) = (fs::metadata(logs.folder())?, fs::read_to_string("/proc/sys/kernel/random/boot_id"));
        Ok(Home {
            created_at: folder.created().ok(),
            boot: boot.unwrap_or_default(),
            device: folder.dev(),
            inode: folder.ino(),
        })
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    home: Home,
    /// The newest comes first.
    tokens: Vec<u64>,
}

/// The tokens that this node remembers.
pub struct ArchiveTokens {
    logs: Arc<LogDb>,
    home: Home,
    opened_at: Instant,
    /// It is locked briefly.
    stored: Mutex<Stored>,
}

impl ArchiveTokens {
    pub(crate) fn open(logs: &Arc<LogDb>) -> Result<ArchiveTokens, StorageError> {
        ArchiveTokens::at(Home::of(logs).unwrap_or_default(), logs)
    }

    fn at(home: Home, logs: &Arc<LogDb>) -> Result<ArchiveTokens, StorageError> {
        let stored = read_entry::<Stored>(logs, KEY)?.filter(|stored| stored.home.created_at == home.created_at);
        Ok(ArchiveTokens {
            logs: Arc::clone(logs),
            home,
            opened_at: Instant::now(),
            stored: Mutex::new(stored.unwrap_or_default()),
        })
    }

    pub fn recognize(&self, token: u64) -> Recognition {
        let stored = self.stored.lock();
        match stored.tokens.contains(&token) {
            false => Recognition::Unknown,
            true if stored.home != self.home && self.opened_at.elapsed() < PROBATION => Recognition::Unconfirmed,
            true => Recognition::Known,
        }
    }

    /// Adds tokens of the directory's owner. It blocks until they are durable.
    pub fn remember(&self, tokens: &[u64]) -> Result<(), StorageError> {
        {
            let mut stored = self.stored.lock();
            let older = stored.tokens.iter().filter(|token| !tokens.contains(token));
            *stored = Stored {
                home: self.home.clone(),
                tokens: tokens.iter().chain(older).copied().take(TOKENS_MAX).collect(),
            };
            // A failed sync would stop the node.
            self.logs.check_free_space_for(|| true)?;
            write_entry(&self.logs, KEY, &*stored)?;
        }
        self.logs.sync()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_forgets_the_tokens_and_a_possible_clone_waits() {
        let folder = tempfile::tempdir().unwrap();
        let logs = quiver_raft::testing::open_logs(folder.path());
        let home = Home::of(&logs).unwrap();
        let at = |home: Home| ArchiveTokens::at(home, &logs).unwrap();
        at(home.clone()).remember(&[7]).unwrap();
        assert_eq!([7, 8].map(|token| at(home.clone()).recognize(token)), [Recognition::Known, Recognition::Unknown]);
        assert_eq!(
            at(Home { created_at: Some(SystemTime::UNIX_EPOCH), ..home.clone() }).recognize(7),
            Recognition::Unknown
        );
        let mut rebooted = at(Home { boot: "another".to_owned(), ..home });
        assert_eq!(rebooted.recognize(7), Recognition::Unconfirmed);
        rebooted.opened_at -= PROBATION;
        assert_eq!(rebooted.recognize(7), Recognition::Known);
    }
}
