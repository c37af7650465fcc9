//! Tests of scrubbing.

use std::time::Duration;

use quiver_backup::ScrubSettings;
use quiver_model::Metric;

use super::{Fixture, point};

#[tokio::test(flavor = "multi_thread")]
async fn a_checkpoint_that_cannot_be_written_does_not_end_a_pass() {
    let fixture = Fixture::with(2, 2, Metric::Dot).await;
    // The indexes of smaller shards have no checkpoint.
    fixture.upsert((0..1_000).map(|id| point(id, &[1.0, id as f32])).collect()).await;
    let indexes = fixture.folder.path().join("index");
    std::fs::create_dir_all(&indexes).unwrap();
    for shard in fixture.service.fields().shards.table().running.keys() {
        let folder = indexes.join(shard.to_string());
        _ = std::fs::remove_dir_all(&folder);
        std::fs::write(folder, "").unwrap();
    }
    let settings = ScrubSettings { interval: Duration::ZERO, bytes_per_s: 1 << 40 };
    assert_eq!(fixture.service.parts.scrubber.run_if_due(settings).await.unwrap(), Duration::ZERO);
}
