//! The settings of the service, from the configuration.

use std::num::NonZero;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quiver_core::index::gpu::GpuSettings;
use quiver_core::memory::Memory;
use quiver_inference::Models;
use quiver_service::{
    AllowedHost, BackupPlace, BackupSchedule, BackupSettings, NodeSettings, Pod, RecallSettings, S3Settings,
    ScrubSettings, ServiceSettings, SnapshotPlace, UrlRules,
};

use super::config::{Backups, Config, Gpu, Performance, S3, SnapshotsStorage, Storage, Tls};

/// Longest wait for a driver that computes on the processor.
const EMULATED_WAIT_MAX: Duration = Duration::from_secs(60);

/// `None`: what is stored is not checked.
pub(super) fn scrub_settings(storage: &Storage) -> Option<ScrubSettings> {
    let interval = Duration::from_secs(storage.scrub_interval_s);
    (!interval.is_zero()).then_some(ScrubSettings { interval, bytes_per_s: storage.scrub_mb_per_s << 20 })
}

pub(super) fn service_settings(
    config: &Config,
    memory: &Arc<Memory>,
    models: Models,
    pod: Option<Pod>,
) -> ServiceSettings {
    let storage = &config.storage;
    ServiceSettings {
        node: NodeSettings {
            storage_path: storage.storage_path.clone(),
            index_threads: threads(storage.performance.max_indexing_threads),
            tail_vectors_max: storage.performance.max_unindexed_vectors,
            checkpoint_interval: Duration::from_secs(storage.checkpoint_interval_s),
            disk_reserve_bytes: storage.disk_reserve_mb << 20,
            memory: Arc::clone(memory),
            block_cache_bytes: storage.block_cache_mb.map_or_else(|| memory.part(16, 128 << 20), |mib| mib << 20),
            memtable_bytes: storage.memtable_mb.map_or_else(|| memory.part(32, 64 << 20), |mib| mib << 20),
            gpu: gpu_settings(&config.gpu),
            recall: recall_settings(&storage.performance),
        },
        snapshots_path: storage.snapshots_path.clone(),
        snapshots_place: snapshots_place(config),
        url_recovery: url_recovery(config),
        backups: backup_settings(config),
        search_threads: threads(storage.performance.max_search_threads),
        search_queue_max: storage.performance.max_search_queue,
        search_wait_max: Duration::from_secs(storage.performance.max_search_wait_s),
        models: Arc::new(models),
        pod,
        collection_defaults: storage.collection_defaults(),
        offload_after: Duration::from_secs(storage.offload_after_s),
        timeline: storage.timeline.clone().filter(|name| !name.is_empty()),
    }
}

/// 0 means one per core.
pub(super) fn threads(wanted: usize) -> usize {
    if wanted == 0 { std::thread::available_parallelism().map_or(1, NonZero::get) } else { wanted }
}

/// None if no search is to be repeated.
fn recall_settings(performance: &Performance) -> Option<RecallSettings> {
    let (sample, target) = (performance.recall_sample, performance.recall_target);
    (sample > 0.0).then(|| RecallSettings { one_in: (1.0 / sample).ceil() as u32, target })
}

/// None if the GPU has nothing to do.
fn gpu_settings(gpu: &Gpu) -> Option<GpuSettings> {
    let defaults = GpuSettings::default();
    let if_on = |is_on: bool, min: usize| if is_on { min } else { usize::MAX };
    (gpu.indexing || gpu.search).then(|| GpuSettings {
        device_filter: gpu.device_filter.clone(),
        devices: gpu.devices.clone().unwrap_or_default(),
        allows_integrated: gpu.allow_integrated,
        allows_software: gpu.allow_emulated,
        memory_max: gpu.memory_mb << 20,
        // What computes on the processor shares it with everything else.
        wait_max: if gpu.allow_emulated { EMULATED_WAIT_MAX } else { defaults.wait_max },
        scan_min: if gpu.search { defaults.scan_min } else { u64::MAX },
        walk_min: if_on(gpu.search, defaults.walk_min),
        build_min: if_on(gpu.indexing, defaults.build_min),
        builds_max: gpu.parallel_indexes,
    })
}

fn snapshots_place(config: &Config) -> SnapshotPlace {
    let snapshots = &config.storage.snapshots_config;
    match (snapshots.snapshots_storage, s3_settings(&snapshots.s3_config, &config.tls)) {
        (SnapshotsStorage::S3, Some(settings)) => SnapshotPlace::S3(settings),
        _ => SnapshotPlace::Local,
    }
}

/// None if there is no bucket.
fn s3_settings(s3: &S3, tls: &Tls) -> Option<S3Settings> {
    let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    Some(S3Settings {
        bucket: s3.bucket()?.to_owned(),
        region: given(&s3.region),
        access_key: given(&s3.access_key),
        secret_key: given(&s3.secret_key),
        endpoint_url: given(&s3.endpoint_url),
        ca_cert: tls.ca_cert.clone(),
    })
}

/// None if there is no place for backups.
fn backup_settings(config: &Config) -> Option<BackupSettings> {
    let Backups { path, s3_config, prefix, previous, .. } = &config.backups;
    let Backups { archive_interval_s, every_hours, keep, history_days, .. } = config.backups;
    let place = |bucket: &S3, path: Option<PathBuf>| {
        s3_settings(bucket, &config.tls).map(BackupPlace::S3).or(path.map(BackupPlace::Folder))
    };
    Some(BackupSettings {
        place: place(s3_config, path.clone())?,
        interval: Duration::from_secs(archive_interval_s),
        schedule: BackupSchedule { every_hours, keep, history_days },
        prefix: prefix.clone(),
        previous: place(&previous.s3_config, previous.path.clone()).map(|place| (place, previous.prefix.clone())),
    })
}

fn url_recovery(config: &Config) -> Option<UrlRules> {
    let rules = &config.storage.snapshots_config.url_recovery;
    config.service.enable_snapshot_url_recovery.then(|| UrlRules {
        // The configuration has been checked, so all of them parse.
        allowed_hosts: rules.allowed_hosts.iter().filter_map(|host| host.parse::<AllowedHost>().ok()).collect(),
        size_bytes_max: rules.max_size_mb << 20,
        time_max: Duration::from_secs(rules.timeout_s),
        ca_cert: config.tls.ca_cert.clone(),
    })
}
