//! Creates a cold collection that shares the images of another one.

use std::collections::BTreeMap;
use std::time::Instant;

use futures::StreamExt;
use quiver_cluster::{COLD_DATA_FORMAT, ChangeError, ColdCommand, Image, fork_misfit};
use quiver_control::{self as control, own_time};
use quiver_engine::{Reach, with_deadline};
use quiver_model::{CollectionConfig, CollectionName, ShardId};

use crate::{Backups, Error};

/// The number of images that a fork makes at once.
const IMAGES_AT_ONCE_MAX: usize = 8;

/// How often a fork starts over because the shards of its source were replaced.
const ATTEMPTS_MAX: usize = 3;

impl Backups {
    /// Creates a collection with these settings that has all writes to `from` that were acknowledged before the call.
    pub async fn fork_collection(
        &self,
        from: &str,
        to: CollectionName,
        config: CollectionConfig,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let control = &self.control;
        let _call = control.begin_request()?;
        self.archiving()?;
        let forked = async {
            control.sync_meta().await?;
            let (source, state) = (self.engine.collection(from)?, control.state());
            if let Some(why) = fork_misfit(&config, &source.config) {
                return Err(ChangeError::CopyMisfit { why }.into());
            }
            if state.has_name(to.as_str()) {
                return Err(ChangeError::CollectionExists { name: to.as_str().to_owned() }.into());
            }
            control.check_data_format(COLD_DATA_FORMAT, "forks").await?;
            self.engine.warn_of_too_few_nodes(config.replication_factor);
            let (mut images, mut attempts) = (BTreeMap::new(), 0);
            loop {
                let failure = self.add_images(&source.name, state.next_shard(), &mut images).await?;
                let fork = ColdCommand::Fork {
                    from: source.name.clone(),
                    to: to.clone(),
                    config: config.clone(),
                    created_at: own_time(),
                    first_new: state.next_shard(),
                    images: images.clone(),
                };
                attempts += 1;
                match (control.change_cold(&fork).await, failure) {
                    (Err(control::Error::Refused(ChangeError::CollectionChanged { .. })), Some(error)) => {
                        return Err(error);
                    }
                    (Err(control::Error::Refused(ChangeError::CollectionChanged { .. })), None)
                        if attempts < ATTEMPTS_MAX => {}
                    (result, _) => break result.map(drop)?,
                }
            }
            control.wait_for_other_nodes().await;
            Ok(())
        };
        with_deadline(deadline, "forking a collection", self.as_long_as(|| Ok(()), forked)).await
    }

    /// Adds an image of each active shard that needs one. It returns the error of a shard that has got none, which does not matter if that
    /// shard has become cold meanwhile.
    async fn add_images(
        &self,
        name: &str,
        first_new: ShardId,
        images: &mut BTreeMap<ShardId, Image>,
    ) -> Result<Option<Error>, Error> {
        let route = self.engine.route_to(name, Reach::Active).await?;
        let (state, mut made, mut failure) = (self.control.state(), Vec::new(), None);
        let needed = route.collection.shards.iter().filter(|id| state.origin_since(**id, first_new).is_none());
        for id in needed.copied().filter(|id| !images.contains_key(id)).collect::<Vec<_>>() {
            match route.shards.iter().find(|shard| shard.id() == id) {
                Some(shard) => made.push(async move { (id, self.image_of(shard, false).await) }),
                // Its group has not been founded yet.
                None => images.extend(state.origin(id).map(|origin| (id, origin.clone()))),
            }
        }
        let mut made = futures::stream::iter(made).buffer_unordered(IMAGES_AT_ONCE_MAX);
        while let Some((id, image)) = made.next().await {
            match image {
                Ok(image) => _ = images.insert(id, image),
                Err(error) => failure = Some(error),
            }
        }
        Ok(failure)
    }
}
