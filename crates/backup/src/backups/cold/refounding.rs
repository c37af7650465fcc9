//! Brings a woken shard back from the archive after the nodes that had it were removed by force.
//!
//! The leader of the `meta` group gives the shard a new group, which begins with the shard's image and all of its archived log.
//! It does nothing if the archive or a remaining node has writes that the new group would lack.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use quiver_cluster::{ARCHIVE_DATA_FORMAT, ColdCommand, Collection, MetaState, Origin};
use quiver_control::GroupFate;
use quiver_model::ShardId;

use super::unavailable;
use crate::backups::plan::{END_OF_TIME, Until};
use crate::{Backups, Error};

const TICK: Duration = Duration::from_secs(1);

/// The pause between two looks at a shard doubles up to this limit. It begins again when the nodes change.
const PAUSE_MAX: Duration = Duration::from_secs(120);

/// Runs until the service is dropped or stopped.
pub(in crate::backups) async fn refound_lost_shards(backups: Weak<Backups>) {
    let (mut seen, mut suspects) = (Arc::new(MetaState::default()), BTreeMap::new());
    loop {
        tokio::time::sleep(TICK).await;
        let Some(backups) = backups.upgrade() else { return };
        if !backups.control.is_meta_leader() {
            continue;
        }
        let state = backups.control.state();
        if !Arc::ptr_eq(&state, &seen) {
            if !state.layout().has_nodes_of(seen.layout()) {
                suspects.clear();
            }
            let shards = state.layout().placement().keys().copied().filter(|shard| is_suspect(&state, *shard));
            suspects = shards.map(|shard| (shard, suspects.remove(&shard).unwrap_or((Instant::now(), TICK)))).collect();
            seen = state;
        }
        for (shard, (due, pause)) in &mut suspects {
            let Some(collection) = seen.collection_of(*shard).filter(|_| *due <= Instant::now()) else { continue };
            if let Err(error) = backups.refound(&seen, collection, *shard).await {
                tracing::warn!(shard = described(collection, *shard), %error, "cannot bring a lost shard back from the archive yet");
            }
            (*due, *pause) = (Instant::now() + *pause, PAUSE_MAX.min(2 * *pause));
        }
    }
}

/// Returns whether a shard has woken, and has lost most of its founders or all of its replicas.
fn is_suspect(state: &MetaState, shard: ShardId) -> bool {
    let layout = state.layout();
    state.woken(shard).is_some() && {
        let founders = layout.all_founders(shard);
        2 * founders.iter().filter(|node| layout.is_lost(**node)).count() > founders.len()
            || layout.replicas(shard).iter().all(|node| layout.is_lost(*node))
    }
}

fn described(collection: &Collection, shard: ShardId) -> String {
    let key = collection.place(shard).and_then(|place| place.key);
    collection.shard_name(shard) + &key.map_or_else(String::new, |key| format!(", shard key {key}"))
}

fn needs_operator(why: &str, cluster: &str) -> Error {
    unavailable(format!(
        "{why}; to continue with what is archived, run `quiver backup restore --replace --cluster {cluster}`, with \
         --shard-key if the shard has a key"
    ))
}

impl Backups {
    async fn refound(&self, state: &Arc<MetaState>, collection: &Arc<Collection>, shard: ShardId) -> Result<(), Error> {
        let (control, archive, cluster) = (&self.control, &self.archiving()?.archive, self.own_directory().await?);
        control.sync_meta().await?;
        let log_end = match control.fate_of(shard).await? {
            GroupFate::Viable => return Ok(()),
            GroupFate::AwaitsRemoval(nodes) => {
                return Err(unavailable(format!(
                    "the lost nodes {nodes:?} may have writes that are not archived; bring their disks back, or give them \
                     up with `quiver cluster remove --force`"
                )));
            }
            GroupFate::Lost { log_end } => log_end,
        };
        control.check_data_format(ARCHIVE_DATA_FORMAT, "the recovery of a lost shard").await?;
        let archived = archive.of_group(&cluster, shard).await?;
        if archived.begin().is_none() {
            for directory in state.archive_directories().iter().rev() {
                if archive.of_group(&directory.parent, shard).await?.begin().is_some() {
                    return Err(needs_operator(
                        "an earlier directory of the archive may have its writes",
                        &directory.parent,
                    ));
                }
            }
        }
        let plan =
            archived.with_origin(state.origin(shard)).plan(Until::Time(END_OF_TIME), 0).map_err(Error::NotArchived)?;
        let archived_end = plan.segments.last().map_or(plan.first_entry(), |segment| segment.last + 1);
        // The image that a fork has taken may be newer than the archived log.
        let current = state.images_of(shard).next().filter(|image| image.index + 1 >= archived_end);
        if log_end > current.map_or(archived_end, |image| image.index + 1) {
            return Err(needs_operator("a remaining replica has log entries that are not archived", &cluster));
        }
        let group = (collection.replication_factor(shard), current.map_or(plan.size(), |image| image.size));
        let nodes = control.plan_founders(&control.state(), &[group]).await?.concat();
        let image = match current {
            Some(image) => Some(image.clone()),
            None if archived_end == 0 && state.woken(shard).is_some_and(|woken| woken.origin == Origin::Empty) => None,
            None => {
                let mut moment = self.moment(None, Some(END_OF_TIME)).await?;
                moment.state = Some(Arc::clone(state));
                Some(self.image_from_archive(&moment, collection, shard).await?)
            }
        };
        let points = image.as_ref().map_or(0, |image| image.counts.points);
        control.change_cold(&ColdCommand::Refound { shard, image, nodes }).await?;
        tracing::warn!(
            shard = described(collection, shard),
            points,
            "a shard continues from the archive, because its nodes were removed by force; any writes that only those \
             nodes had are lost, and `quiver backup list` shows that period as a gap"
        );
        Ok(())
    }
}
