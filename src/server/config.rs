//! The released settings, which split the server's tree into a [`Config`] and its [`Extensions`].

use std::path::PathBuf;

use quiver_server::config as current;
use serde::{Deserialize, Serialize};

pub use super::flags::Flags;
pub use quiver_server::config::{
    Audit, AuditRotation, Cluster, ConfigError, Gpu, Inference, Listen, LogFormat, Logger, PeerToPeer, Performance,
    Quotas, S3, Snapshots, SnapshotsStorage, Tls, UrlRecovery,
};

/// The settings of the server, except for its [`Extensions`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    pub log_level: String,
    pub logger: Logger,
    pub audit: Audit,
    pub service: Listen,
    pub storage: Storage,
    pub backups: Backups,
    pub cluster: Cluster,
    pub tls: Tls,
    pub gpu: Gpu,
    pub inference: Inference,
}

/// `storage`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Storage {
    pub storage_path: PathBuf,
    pub snapshots_path: PathBuf,
    pub snapshots_config: Snapshots,
    pub disk_reserve_mb: u64,
    pub quotas: Quotas,
    #[serde(deserialize_with = "current::optional_number")]
    pub block_cache_mb: Option<usize>,
    #[serde(deserialize_with = "current::optional_number")]
    pub memtable_mb: Option<usize>,
    pub checkpoint_interval_s: u64,
    pub scrub_interval_s: u64,
    pub scrub_mb_per_s: u64,
    pub performance: Performance,
}

/// `backups`. There are some if `path` or `s3_config.bucket` is set, which must be the same on all nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Backups {
    pub path: Option<PathBuf>,
    pub s3_config: S3,
    pub archive_interval_s: u64,
    pub every_hours: u32,
    pub keep: u32,
    pub history_days: u32,
}

/// The settings that complete a [`Config`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Extensions {
    pub storage: StorageExtensions,
    /// Carries the settings that no released struct has. All others have their defaults here.
    #[serde(skip)]
    rest: Box<current::Config>,
}

/// More settings of the section `storage`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StorageExtensions {
    pub auto_index_mb: Option<u32>,
    pub auto_index_min_points: u64,
    pub offload_after_s: u64,
    vector_cache_mb: u64,
    collection: current::Collection,
    hnsw_index: current::HnswIndex,
    optimizers: current::Optimizers,
}

part_of!(current::Config, Config { log_level, logger, audit, service, cluster, tls, gpu, inference }, storage, backups);
part_of!(
    current::Storage,
    Storage {
        storage_path,
        snapshots_path,
        snapshots_config,
        disk_reserve_mb,
        quotas,
        block_cache_mb,
        memtable_mb,
        checkpoint_interval_s,
        scrub_interval_s,
        scrub_mb_per_s,
        performance
    }
);
part_of!(
    current::Storage,
    StorageExtensions {
        auto_index_mb,
        auto_index_min_points,
        offload_after_s,
        vector_cache_mb,
        collection,
        hnsw_index,
        optimizers
    }
);
part_of!(current::Backups, Backups { path, s3_config, archive_interval_s, every_hours, keep, history_days });

/// Like [`load_extended`], but returns only the [`Config`].
pub fn load(flags: &Flags, environment: impl IntoIterator<Item = (String, String)>) -> Result<Config, ConfigError> {
    load_extended(flags, environment).map(|(config, _)| config)
}

/// Reads and checks all settings.
pub fn load_extended(
    flags: &Flags,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<(Config, Extensions), ConfigError> {
    let mut rest = Box::new(current::load(&flags.current(), environment)?);
    let (mut config, mut storage) = (Config::default(), StorageExtensions::default());
    config.swap(&mut rest);
    storage.swap(&mut rest.storage);
    Ok((config, Extensions { storage, rest }))
}

/// Puts the server's tree together again.
pub(super) fn join(mut config: Config, Extensions { mut storage, mut rest }: Extensions) -> current::Config {
    config.swap(&mut rest);
    storage.swap(&mut rest.storage);
    *rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_and_later_settings_reach_the_server() {
        let variables = [
            "STORAGE__TIMELINE",
            "STORAGE__HNSW_INDEX__M",
            "STORAGE__AUTO_INDEX_MB",
            "BACKUPS__PREFIX",
            "BACKUPS__KEEP",
        ];
        let variables = variables.map(|name| (format!("QUIVER__{name}"), "7".to_owned()));
        let (mut config, mut extensions) = load_extended(&Flags::default(), variables.clone()).unwrap();
        assert_eq!((config.backups.keep, extensions.storage.auto_index_mb), (7, Some(7)));
        let mut want = current::load(&current::Flags::default(), variables).unwrap();
        (config.service.http_port, config.storage.disk_reserve_mb, extensions.storage.offload_after_s) = (1, 2, 3);
        (want.service.http_port, want.storage.disk_reserve_mb, want.storage.offload_after_s) = (1, 2, 3);
        assert_eq!(join(config, extensions), want);
    }

    #[test]
    fn the_extensions_keep_nothing_of_the_config() {
        let flags = Flags { storage_path: Some("elsewhere".into()), ..Flags::default() };
        let (config, extensions) = load_extended(&flags, []).unwrap();
        assert_eq!(config.storage, Storage { storage_path: "elsewhere".into(), ..Storage::default() });
        assert_eq!(extensions, Extensions::default());
    }
}
