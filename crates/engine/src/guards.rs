//! What the entries of a write say beside its change (`shard::guard`): its precondition (docs/protocol.md, "Conditional writes"), and
//! its time, if points expire.

use bytes::Bytes;
use quiver_cluster::{expiry_rules, shard_of};
use quiver_model::write::{Precondition, UpsertMode};
use quiver_model::{CollectionConfig, Condition, Filter, PointOp};
use quiver_payload::filter::needs_vectors;
use quiver_shard::{Guard, NO_VERSION, OnlyIf, WriteTime, guarded};

use crate::checks::{WritePlan, text_indexes_for};
use crate::filter_memory::reserve_for_write;
use crate::route::CollectionRoute;
use crate::{Engine, Error};

impl Engine {
    /// The guard of `op`, which goes to these shard keys of a collection. `None`: it needs none.
    pub(crate) async fn guard(
        &self,
        targets: &[CollectionRoute],
        op: &PointOp,
        precondition: Option<&Precondition>,
    ) -> Result<Option<Guard>, Error> {
        let only_if = precondition.map(|precondition| only_if(targets, op, precondition)).transpose()?;
        let time = match targets.first().and_then(|route| expiry_rules(&route.collection.config)) {
            Some(expiry) => {
                let now = self.control.write_time().await?;
                Some(WriteTime { expiry, earliest: now.earliest, latest: now.latest })
            }
            None => None,
        };
        Ok((only_if.is_some() || time.is_some()).then_some(Guard { only_if, time }))
    }

    /// Returns the mode and the filter of an upsert that writes only points that are missing or have expired. It needs no guard, so they keep their ages.
    pub fn insertion(&self, config: &CollectionConfig) -> (UpsertMode, Option<Filter>) {
        let expired = expiry_rules(config).map(|rules| Condition::Expired(Box::new(rules), self.control.read_time()));
        let update_filter = expired.map(|expired| Filter { must: vec![expired], ..Filter::default() });
        let mode = if update_filter.is_some() { UpsertMode::Upsert } else { UpsertMode::InsertOnly };
        (mode, update_filter)
    }
}

/// Fails unless the change is of one point: several may be in several shards, which cannot decide together.
fn only_if(targets: &[CollectionRoute], op: &PointOp, precondition: &Precondition) -> Result<OnlyIf, Error> {
    let mut ids = op.named_ids();
    let (Some(id), None, [route]) = (ids.next(), ids.next(), targets) else { return Err(Error::NotOnePoint) };
    let mut precondition = precondition.clone();
    if let Precondition::Present { version: Some(version), .. } = &mut precondition {
        let shard = route.shards.get(shard_of(id, route.shards.len()));
        let base = shard.map_or(0, |shard| shard.index_base(&route.collection, true));
        *version = version.checked_sub(base).unwrap_or(NO_VERSION);
    }
    let within = route.tenant.as_ref().map(|tenant| tenant.filter().clone());
    let filter = if let Precondition::Present { filter, .. } = &precondition { filter.as_ref() } else { None };
    let texts = text_indexes_for(&route.collection.config, filter.into_iter().chain(&within));
    if let Precondition::Present { filter: Some(filter), .. } = &mut precondition {
        reserve_for_write(&route.collection.config, Some(filter))?;
        quiver_shard::translate_for_log(filter, &texts);
    }
    Ok(OnlyIf { id: id.clone(), precondition, within, texts })
}

impl WritePlan {
    /// Puts all commands under the guard. Those that shards share stay shared.
    pub(crate) fn guard(&mut self, guard: &Guard) {
        if let Some(OnlyIf { precondition: Precondition::Present { filter: Some(filter), .. }, .. }) = &guard.only_if {
            self.tests_vectors |= needs_vectors(filter);
        }
        let mut last: Option<(Bytes, Bytes)> = None;
        for command in self.commands.values_mut().flatten() {
            let known = last.take().filter(|(plain, _)| plain.as_ptr_range() == command.as_ptr_range());
            let (_, with_guard) =
                last.insert(known.unwrap_or_else(|| (command.clone(), Bytes::from(guarded(guard, command)))));
            *command = with_guard.clone();
        }
    }
}
