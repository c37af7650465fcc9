//! Scatter-gather for reads of several shards, or of a shard on another node.
//!
//! Each local shard computes its part in a job on the search pool, and another job merges the parts. While all search threads are
//! busy, the parts of one read share a job. No job ever waits for another node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, FutureExt, try_join_all};
use quiver_control::ShardRoute;
use quiver_core::index::Stop;
use quiver_core::memory::RequestMemory;

use super::batch::Batch;
use super::fetch::{Fetch, FetchContext, FetchedPoints, Get};
use super::local::{LocalOutcome, finish_locally, make_part};
use super::schedule::QUICK_PARTS_MAX;
use super::traits::{FanOutRead, ShardRead, Step};
use crate::error_conversions::from_read;
use crate::explain::{ShardAnswer, Stage};
use crate::pool::{Admission, Results, Task};
use crate::remote::EncodedReads;
use crate::route::CollectionRoute;
use crate::seen::{self, StageEnd};
use crate::throttle::{reserve_for_sending, sent_bytes_max, within};
use crate::{Engine, Error, ReadOptions};

/// Points that are fetched from other nodes at once, of all shards together: enough that most reads ask each shard once.
const FETCH_TOGETHER_MAX: usize = 2_048;

/// The reads of the shard at the position `place` of a route.
struct ShardReads<A> {
    place: usize,
    reads: Vec<Arc<A>>,
}

impl Engine {
    /// Runs reads on several shards, or on those of other nodes.
    pub(super) async fn scatter_gather<R: FanOutRead>(
        &self,
        batch: Batch<'_, R>,
        options: ReadOptions,
    ) -> Result<Vec<R::Output>, Error> {
        let Batch { route, reads, stages, ref memory } = batch;
        let (count, told) = (route.shards.len(), stages.iter().flatten().count());
        let asked = reads.iter().map(|read| R::per_shard(read, count)).collect();
        let of_reads = self.run_rounds(route, asked, told, options).await?;
        let now = self.control.read_time();
        let jobs = reads.iter().zip(of_reads).map(|(read, parts)| {
            let (read, route, memory) = (Arc::clone(read), route.clone(), Arc::clone(memory));
            let (parts, shards): (Vec<_>, Vec<ShardAnswer>) = parts.into_iter().unzip();
            move |stop: &Stop| {
                let finishing = Instant::now();
                let context = FetchContext { what: R::WHAT, route: &route, searched: None, now, stop };
                let merged = finish_locally(&*read, parts, &memory, context);
                merged.map(|merged| (merged, finishing.elapsed(), shards))
            }
        });
        let jobs: Vec<_> = jobs.collect();
        let (pool, admission) = (&self.shared.pool, &route.admission());
        let merged = match reads.as_slice() {
            [read] if read.is_quick_step(Step::Finish { shard_count: count }) => {
                pool.run_here(R::WHAT, options.deadline, jobs.into_iter())?
            }
            _ => pool.run_all(admission, R::WHAT, options.deadline, jobs).await?,
        };
        let wholes = &Results::new(reads.len());
        let ending = reads.into_iter().zip(stages).zip(merged).enumerate();
        let ending = ending.map(|(at, ((read, stage), (merged, finished_in, shards)))| {
            let end = async move {
                let whole = match merged {
                    LocalOutcome::Done(whole) => whole,
                    LocalOutcome::ToFetch(merged, fetch) => {
                        let found = self.fetch(route, fetch, memory, options).await?;
                        let job = move |stop: &Stop| {
                            read.finish(merged, found, stop).map_err(|error| from_read(error, R::WHAT))
                        };
                        pool.run_one(admission, R::WHAT, options.deadline, job).await?
                    }
                };
                seen::end_stage(stage, StageEnd::now(finished_in, shards));
                wholes.set(at, whole);
                Ok::<(), Error>(())
            };
            end.boxed()
        });
        try_join_all(ending.collect::<Vec<_>>()).await?;
        wholes.take(R::WHAT)
    }

    /// Returns the parts of each read in the order of the shards. Most reads need only one round.
    async fn run_rounds<A: ShardRead>(
        &self,
        route: &CollectionRoute,
        mut reads: Vec<Vec<Arc<A>>>,
        told: usize,
        options: ReadOptions,
    ) -> Result<Vec<Vec<(A::Part, ShardAnswer)>>, Error> {
        for of_shards in reads.iter_mut().filter(|of_shards| of_shards.len() > 1) {
            let is_same = of_shards.iter().all(|read| Arc::ptr_eq(read, &of_shards[0]));
            if is_same && let Some(first) = of_shards[0].first_round() {
                of_shards.fill(Arc::new(first));
            }
        }
        let of_shard = |place: usize| reads.iter().filter_map(|of_shards| of_shards.get(place).cloned()).collect();
        let everywhere = (0..route.shards.len()).map(|place| ShardReads { place, reads: of_shard(place) }).collect();
        let mut parts: Vec<Vec<_>> = reads.iter().map(|of_shards| Vec::with_capacity(of_shards.len())).collect();
        for of_shard in self.fan_out(route, everywhere, told, options).await? {
            parts.iter_mut().zip(of_shard).for_each(|(parts, part)| parts.push(part));
        }
        loop {
            // For each shard, the positions of the reads that go on, and what they ask.
            let mut next: BTreeMap<usize, (Vec<usize>, Vec<Arc<A>>)> = BTreeMap::new();
            for (at, (of_shards, parts)) in reads.iter().zip(&mut parts).enumerate() {
                for (place, read) in of_shards.first().map_or_else(Vec::new, |read| read.next_round(parts)) {
                    next.entry(place).or_default().extend([(at, Arc::new(read))]);
                }
            }
            if next.is_empty() {
                return Ok(parts);
            }
            let asked = next.iter().map(|(&place, (_, reads))| ShardReads { place, reads: reads.clone() }).collect();
            let later = self.fan_out(route, asked, told, options).await?;
            for ((place, (positions, reads)), later) in next.into_iter().zip(later) {
                for ((at, read), later) in positions.into_iter().zip(reads).zip(later) {
                    read.add_round(&mut parts[at][place], later);
                }
            }
        }
    }

    /// Fetches points of this node and others, without much memory on the others.
    async fn fetch(
        &self,
        route: &CollectionRoute,
        fetch: Fetch,
        memory: &Arc<RequestMemory>,
        options: ReadOptions,
    ) -> Result<FetchedPoints, Error> {
        let mut found = FetchedPoints::new(route, Some(&fetch), memory);
        let gets = fetch.per_shard(route, &mut found)?;
        let (mut first, mut points_max) = (0, (FETCH_TOGETHER_MAX / gets.len().max(1)).max(1));
        let counts_others = route.tenant.is_some();
        let stage = route.context.trace.begin_stage(|| Stage { what: Get::WHAT, counts_others, ..Stage::default() });
        let (mut told, mut shards) = (usize::from(stage.is_some()), Vec::new());
        loop {
            let next = |(place, get): &(usize, Get)| {
                Some(ShardReads { place: *place, reads: vec![Arc::new(get.piece(first, points_max)?)] })
            };
            let asked: Vec<ShardReads<Get>> = gets.iter().filter_map(next).collect();
            if asked.is_empty() {
                break;
            }
            let places: Vec<usize> = asked.iter().map(|one| one.place).collect();
            let parts = match self.fan_out(route, asked, told, options).await {
                // The size of the points is not known before another node has found them too large to send at once.
                Err(Error::RequestTooLarge { .. }) if points_max > 1 && quiver_meter::check().is_ok() => {
                    let longest = gets.iter().map(|(_, get)| get.point_count().saturating_sub(first)).max();
                    points_max = points_max.min(longest.unwrap_or(0)).div_ceil(4).max(1);
                    continue;
                }
                parts => parts?,
            };
            first += points_max;
            for (place, parts) in places.into_iter().zip(parts) {
                for (records, answer) in parts {
                    found.add(place, records)?;
                    shards.extend((told > 0).then_some(answer));
                }
            }
            // The plan has each shard once.
            told = 0;
        }
        seen::end_stage(stage, StageEnd::now(Duration::ZERO, shards));
        Ok(found)
    }

    /// Runs a read on every shard of the route, not only of a tenant's points; the parts in their order.
    pub async fn read_all_shards<A: ShardRead>(
        &self,
        route: &CollectionRoute,
        asked: A,
        options: ReadOptions,
    ) -> Result<Vec<A::Part>, Error> {
        let asked = Arc::new(asked);
        let everywhere =
            (0..route.shards.len()).map(|place| ShardReads { place, reads: vec![Arc::clone(&asked)] }).collect();
        let parts = Box::pin(self.fan_out(route, everywhere, 0, options)).await?;
        route.local().try_for_each(|running| running.check_not_removed())?;
        Ok(parts.into_iter().flatten().map(|(part, _)| part).collect())
    }

    /// Runs reads on the shards at these positions; the parts of each, and how those of the first `told` reads came about.
    async fn fan_out<A: ShardRead>(
        &self,
        route: &CollectionRoute,
        asked: Vec<ShardReads<A>>,
        told: usize,
        options: ReadOptions,
    ) -> Result<Vec<Vec<(A::Part, ShardAnswer)>>, Error> {
        let parts = &Results::new(asked.iter().map(|one| one.reads.len()).sum());
        let (own, is_one) = (self.control.node_id(), asked.iter().all(|one| one.reads.len() < 2));
        let is_quick = is_one && route.local().count() <= QUICK_PARTS_MAX;
        let mut work =
            ShardWork { what: A::WHAT, is_long: A::IS_LONG, is_one, is_quick, local: Vec::new(), remote: Vec::new() };
        let (mut encoded, mut next, now) = (None, 0, self.control.read_time());
        for ShardReads { place, reads: asked } in asked.iter().filter(|one| !one.reads.is_empty()) {
            quiver_meter::poll()?;
            let first = next;
            next += asked.len();
            let shard_route = route.shards.get(*place);
            let shard = shard_route
                .map_or(0, |shard_route| route.collection_of(shard_route.id()).shard_number(shard_route.id()));
            match shard_route {
                Some(ShardRoute::Local(running)) => {
                    work.is_quick = work.is_quick && asked.iter().all(|read| read.is_quick(&running.shard()));
                    let tasks = async move {
                        let replica = running.shard();
                        let known = self.parts_of_gpu(&route.admission(), &replica, asked, options.deadline).await?;
                        let tasks = asked.iter().zip(known).enumerate().map(|(at, (asked, known))| -> Task {
                            let (asked, replica) = (Arc::clone(asked), Arc::clone(&replica));
                            let leave = parts.leave(first + at);
                            Box::new(move |stop: &Stop| {
                                let made = known.map_or_else(|| make_part(&*asked, at < told, &replica, now, stop), Ok);
                                let answered = Instant::now();
                                let (part, how) = made.map_err(|error| from_read(error, A::WHAT))?;
                                leave((part, ShardAnswer { shard, node: own, answered, how }));
                                Ok(())
                            })
                        });
                        Ok::<Vec<Task>, Error>(tasks.collect())
                    };
                    work.local.push(tasks.boxed());
                }
                Some(ShardRoute::Remote(remote_shard)) => {
                    let asked = EncodedReads::after(encoded.take(), asked);
                    encoded = Some(Arc::clone(&asked));
                    let bytes = asked.bytes();
                    let request = async move {
                        let (node, made) = self.read_remote_of_route((route, remote_shard), &asked, options).await?;
                        let answered = Instant::now();
                        for (at, (part, how)) in made.into_iter().enumerate() {
                            let how = how.filter(|_| at < told);
                            parts.set(first + at, (part, ShardAnswer { shard, node, answered, how }));
                        }
                        Ok::<(), Error>(())
                    };
                    work.remote.push((bytes, request.boxed()));
                }
                None => {}
            }
        }
        work.run(self, &route.admission(), options.deadline).await?;
        route.context.trace.note_remote_indexes(route);
        let mut parts = parts.take(A::WHAT)?.into_iter();
        Ok(asked.iter().map(|one| parts.by_ref().take(one.reads.len()).collect()).collect())
    }
}

/// What is to be done for reads of several shards. It leaves their parts with the caller, so running it is compiled once, and not
/// for each kind of reads.
struct ShardWork<'a> {
    /// See [`ShardRead::WHAT`].
    what: &'static str,
    /// See [`ShardRead::IS_LONG`].
    is_long: bool,
    /// Whether no shard has more than one read.
    is_one: bool,
    /// Whether the tasks on this node take less time than handing them to the search pool.
    is_quick: bool,
    /// The tasks of each shard on this node.
    local: Vec<BoxFuture<'a, Result<Vec<Task>, Error>>>,
    /// The requests to other nodes, with their bytes.
    remote: Vec<(usize, BoxFuture<'a, Result<(), Error>>)>,
}

impl ShardWork<'_> {
    async fn run(self, engine: &Engine, admission: &Admission, deadline: Option<Instant>) -> Result<(), Error> {
        let ShardWork { what, is_long, is_one, is_quick, local, remote } = self;
        let (pool, memory) = (&engine.shared.pool, engine.memory());
        reserve_for_sending(memory, remote.iter().map(|(bytes, _)| *bytes))?;
        let here = async {
            let tasks: Vec<Task> = try_join_all(local).await?.into_iter().flatten().collect();
            match is_long {
                true => pool.run_tasks_apart(what, deadline, tasks).await,
                false if is_quick && !tasks.is_empty() => pool.run_here(what, deadline, tasks.into_iter()).map(drop),
                // Its parts would wait one after the other, and no thread is free to share the work.
                false if is_one && tasks.len() > 1 && pool.is_busy() => {
                    let all: Task = Box::new(move |stop: &Stop| tasks.into_iter().try_for_each(|task| task(stop)));
                    pool.run_tasks(admission, what, deadline, vec![all]).await
                }
                false => pool.run_tasks(admission, what, deadline, tasks).await,
            }
        };
        futures::try_join!(try_join_all(within(sent_bytes_max(memory), remote)), here)?;
        Ok(())
    }
}
