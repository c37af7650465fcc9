//! The simulated archive. Its requests are slow, fail before or after they take effect, and all fail during an outage.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quiver_cluster::{ImageName, MetaState};

use crate::runtime;
use crate::simulation::executor::current;
use crate::simulation::scenarios::up_to;

/// Each image is the list of a tenant's writes.
type Objects = BTreeMap<ImageName, Vec<u64>>;

#[derive(Default)]
pub(super) struct Bucket {
    objects: Mutex<Objects>,
    pub(super) down_until: Mutex<Duration>,
}

impl Bucket {
    pub(super) async fn request<T>(&self, effect: impl FnOnce(&mut Objects) -> T) -> Option<T> {
        self.transfer().await?;
        let response = effect(&mut self.objects.lock());
        self.transfer().await.map(|()| response)
    }

    async fn transfer(&self) -> Option<()> {
        runtime::sleep(up_to(if current().happens(3) { 4_000 } else { 100 })).await;
        (current().now() >= *self.down_until.lock() && !current().happens(5)).then_some(())
    }

    /// Fails the run unless the bucket has all images that `state` refers to.
    pub(super) fn check(&self, state: &MetaState) {
        for (_, image) in state.collections().flat_map(|collection| state.images_in(collection)) {
            if !self.objects.lock().contains_key(&image.name) {
                current().fail(format!("the image {} is in use, but was deleted", image.name));
            }
        }
    }
}
