//! Copies points from one shard key to another of the same collection, while both are read and written.
//!
//! Guarantees for the points of the source key that match during the whole call:
//! - After success each is in the target key, as it was at some moment of the call.
//! - A point whose id the target has already is not changed there: newer writes are never replaced by an older copy. So the
//!   call can be repeated, and copies the rest.
//! - Changes in the source after a point was copied are not copied. Clients that migrate write to the target from the start. A
//!   point that they delete there before it was copied reappears.
//!
//! What it deliberately does not do: survive a restart of its node. Points that were copied before stay.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quiver_control::Overload;
use quiver_engine::checks::WritePlan;
use quiver_engine::read::{LINEARIZABLE, Scroll};
use quiver_engine::route::CollectionRoute;
use quiver_engine::{Reach, WriteOptions, with_deadline};
use quiver_model::collection::{ShardKey, ShardKeySelector};
use quiver_model::query::ScrollRequest;
use quiver_model::{Filter, PayloadSelector, PointId, VectorSelector};
use quiver_runtime::task;
use quiver_shard::StoredPoint;

use crate::{Admin, EngineError, Error};

/// The most points in a page that is read and written.
const PAGE_POINTS_MAX: usize = 256;
/// A page gets as many points as would have had this size in the previous one.
const PAGE_BYTES: usize = 8 << 20;
/// A page that does not fit into the memory shrinks by this factor, and none grows by more.
const PAGE_FACTOR: usize = 4;
const BUSY_PAUSE: Duration = Duration::from_secs(1);
/// Concurrent copies on one node: each writes as fast as it can.
pub(crate) const COPIES_MAX: usize = 4;

/// A copy from one shard key to another.
#[derive(Clone, Debug, PartialEq)]
pub struct PointCopy {
    /// The source.
    pub from: ShardKey,
    /// The target; another key.
    pub to: ShardKey,
    /// Which points; `None`: all.
    pub filter: Option<Filter>,
}

/// A page that has been copied.
struct Page {
    point_count: usize,
    bytes: usize,
    next_offset: Option<PointId>,
}

impl Admin {
    /// Copies points from one shard key to another. Returns when all are copied; past `deadline` it fails, and the copy goes
    /// on.
    ///
    /// Cancel safe: the copy runs in a task of its own.
    ///
    /// # Errors
    /// A key does not exist; too many copies are running; the collection or a key was deleted during the copy.
    pub async fn replicate_points(
        &self,
        collection: &str,
        copy: PointCopy,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let created_index = with_deadline(deadline, "replicating points", async {
            let known = self.engine.collection_now(collection).await?;
            let state = self.control.state();
            let known = state.collection(&known.name).unwrap_or(&known);
            let missing = [&copy.from, &copy.to].into_iter().find(|key| !state.has_shard_key(known, key));
            missing.map_or(Ok(known.created_index), |key| Err(EngineError::ShardKeyNotFound { key: key.clone() }))
        })
        .await?;
        let busy = |_| EngineError::Overloaded(Overload::Copies);
        let permit = Arc::clone(&self.copy_permits).try_acquire_owned().map_err(busy)?;
        let (admin, name) = (self.clone(), collection.to_owned());
        let copying = task::spawn(async move {
            let (copied, outcome) = admin.copy_points(&name, created_index, &copy).await;
            let (from, to) = (&copy.from, &copy.to);
            match &outcome {
                Ok(()) => tracing::info!(collection = name, %from, %to, copied, "copied points to another shard key"),
                Err(error) => {
                    tracing::warn!(collection = name, %from, %to, copied, %error, "copying points failed; retry the request");
                }
            }
            drop(permit);
            outcome
        });
        with_deadline(deadline, "replicating points; it continues in the background", async {
            copying.await.map_err(|stopped| EngineError::OutcomeUnknown { why: stopped.to_string() })?
        })
        .await
    }

    /// The number of points that were written to the target, including those it had, and the outcome.
    async fn copy_points(&self, name: &str, created_index: u64, copy: &PointCopy) -> (u64, Result<(), Error>) {
        let (mut copied, mut offset, mut limit) = (0, None, PAGE_POINTS_MAX);
        loop {
            // Each page is charged like a request, because its size is not known before.
            let account = self.engine.memory().budget().open();
            account.start(0);
            match account
                .run_future(std::pin::pin!(self.copy_page(name, created_index, copy, (offset.clone(), limit))))
                .await
            {
                Ok(page) => {
                    copied += page.point_count as u64;
                    offset = page.next_offset;
                    if offset.is_none() {
                        return (copied, Ok(()));
                    }
                    let fitting = PAGE_BYTES * page.point_count / page.bytes.max(1);
                    limit = fitting.clamp(1, (limit * PAGE_FACTOR).min(PAGE_POINTS_MAX));
                }
                Err(Error::Engine(
                    EngineError::AnswerTooLarge { bytes_max } | EngineError::RequestTooLarge { bytes_max },
                )) => match limit {
                    1 => return (copied, Err(EngineError::RequestTooLarge { bytes_max }.into())),
                    _ => limit = limit.div_ceil(PAGE_FACTOR),
                },
                // A page may be copied again, because that changes no point that the target has.
                Err(Error::Engine(EngineError::Overloaded(_))) => tokio::time::sleep(BUSY_PAUSE).await,
                Err(error) => return (copied, Err(error)),
            }
        }
    }

    /// Copies the page from `offset` on.
    async fn copy_page(
        &self,
        name: &str,
        created_index: u64,
        copy: &PointCopy,
        (offset, limit): (Option<PointId>, usize),
    ) -> Result<Page, Error> {
        let _call = self.control.begin_request()?;
        let checked = |route: CollectionRoute| match route.collection.created_index == created_index {
            true => Ok(route),
            false => Err(EngineError::CollectionNotFound { name: name.to_owned() }),
        };
        let request = ScrollRequest {
            offset,
            limit,
            filter: copy.filter.clone(),
            order_by: None,
            with_payload: PayloadSelector::All,
            with_vectors: VectorSelector::All,
        };
        let from = Some(ShardKeySelector::Keys(vec![copy.from.clone()]));
        let (checked, source, request) = (&checked, &from, &request);
        let page = self.engine.read_part(name, Reach::of_read(source), LINEARIZABLE, |route| async move {
            let route = checked(route)?.read_by(source.as_ref())?;
            let route = self.engine.barrier(route, LINEARIZABLE).await?.with_payload_text();
            let page = self.engine.gather_one(&route, Scroll::new(request.clone()), LINEARIZABLE).await?;
            Ok((page, route.collection))
        });
        let (page, read_from) = page.await?;
        let points: Vec<StoredPoint> = page.points.into_iter().map(StoredPoint::from).collect();
        let (point_count, bytes) = (points.len(), points.iter().map(StoredPoint::bytes).sum());
        let to = Some(ShardKeySelector::Keys(vec![copy.to.clone()]));
        let target = checked(self.engine.route_to(name, Reach::of_read(&to)).await?)?;
        // The page must not fill a new vector that has the name of a dropped one.
        if target.collection.config.dropped_vectors != read_from.config.dropped_vectors {
            let why = format!("a vector of {name} was dropped in the meantime; retry the request");
            return Err(EngineError::Unavailable { why }.into());
        }
        // One shard key has one route.
        if let Some(route) = target.written_by(to.as_ref())?.first() {
            let config = &route.collection.config;
            let plan = WritePlan::of_stored(config, route.shards.len(), points, self.engine.insertion(config))?;
            self.engine.apply(name, route, &plan, WriteOptions { wait: true, deadline: None }).await?;
        }
        Ok(Page { point_count, bytes, next_offset: page.next_offset })
    }
}
