//! Blocks parts of a service, for tests of timeouts.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quiver_control::{RunningShard, ShardRoute};
use quiver_core::index::Stop;
use quiver_runtime::task;
use quiver_shard::Shard;

use crate::Service;

/// How long a thread may take to start its job.
const PATIENCE: Duration = Duration::from_secs(30);

/// Blocks something until it is dropped.
pub struct Stalled {
    _release: Vec<Sender<()>>,
}

fn stall(started: &Sender<()>, released: &Receiver<()>) {
    let _ = started.send(());
    // Returns when the sender is dropped.
    let _ = released.recv();
}

impl Service {
    /// Blocks `count` regular search threads.
    pub fn stall_searches(&self, count: usize) -> Stalled {
        self.engine.pool().merge_lanes();
        let (started, starts) = channel();
        let mut release = Vec::new();
        for _ in 0..count {
            let (sender, released) = channel();
            release.push(sender);
            let (service, started) = (self.clone(), started.clone());
            let released = Arc::new(Mutex::new(released));
            // A spare thread may take the job while the regular ones are still ending earlier jobs. It is then tried again.
            let job = move |_: &Stop| {
                let is_spare = std::thread::current().name().is_some_and(|name| name.starts_with("search-spare"));
                if !is_spare {
                    stall(&started, &released.lock());
                }
                Ok(is_spare)
            };
            task::spawn(async move {
                while let Ok(true) = service.engine.pool().run("a stall", None, job.clone()).await {}
            });
        }
        (0..count).for_each(|_| starts.recv_timeout(PATIENCE).unwrap());
        Stalled { _release: release }
    }

    /// Keeps every shard of the collection from applying changes.
    pub fn stall_changes(&self, collection: &str) -> Stalled {
        let collection = self.engine.collection(collection).unwrap();
        let Ok(shards) = self.parts.control.shard_routes(&collection) else { panic!("its shards do not run") };
        Stalled {
            _release: shards
                .iter()
                .filter_map(ShardRoute::local)
                .flat_map(|shard_route| stall_shard(shard_route)._release)
                .collect(),
        }
    }
}

/// Keeps a shard from applying changes.
pub fn stall_shard(running: &RunningShard) -> Stalled {
    stall_by(running, Shard::hold_changes)
}

/// Keeps a shard from building field indexes.
pub fn stall_field_building(running: &RunningShard) -> Stalled {
    stall_by(running, Shard::hold_field_building)
}

fn stall_by(running: &RunningShard, hold: fn(&Shard) -> MutexGuard<'_, ()>) -> Stalled {
    let (started, starts) = channel();
    let (sender, released) = channel();
    let shard = running.shard();
    task::spawn_blocking(move || {
        let _held = hold(&shard);
        stall(&started, &released);
    });
    starts.recv_timeout(PATIENCE).unwrap();
    Stalled { _release: vec![sender] }
}
