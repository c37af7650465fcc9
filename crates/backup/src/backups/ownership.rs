//! Keeps two histories of a cluster, such as production and its copy, from sharing a directory of the archive.
//!
//! The object `owner` has a random token, which the leader of the `meta` group keeps replacing. A quorum remembers each token before it is
//! uploaded. A cluster in which no node knows the token is therefore a copy, or has gone back in time. It leaves the directory as it is, and
//! begins a new one. Everything that writes or deletes gets the name of the directory from [`Backups::own_directory`].

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::future::join_all;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use quiver_cluster::{ArchiveDirectory, ColdCommand, META_GROUP, NodeId, NodeState};
use quiver_control::{
    ArchiveRequest, PeerRequest, Recognition, TOKEN_INTERVAL, ask, decode, encode, own_time, timelines_in,
};
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::{Archiving, blocking, failed};
use crate::objects::found;
use crate::place::Place;
use crate::{Backups, Error};

pub(super) const OWNER: &str = "owner";
/// How long a node goes on writing after it has last read the token.
pub(super) const CLAIM_TTL: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(250);

/// What this node knows about the cluster's directory.
#[derive(Default)]
pub(super) struct Claim {
    directory: String,
    /// It grows when the directory or its place changes, which invalidates what is known about its objects.
    pub(super) epoch: u64,
    confirmed_at: Option<Instant>,
}

/// Returns the content of a small object, if it exists.
pub(super) async fn read_text(place: &Place, path: &Path) -> Result<Option<String>, Error> {
    let Some(object) = found(place.store().await.map_err(failed)?.get(path).await).map_err(failed)? else {
        return Ok(None);
    };
    Ok(Some(String::from_utf8_lossy(&object.bytes().await.map_err(failed)?).into_owned()))
}

/// Returns the token of a directory. There is none in a new one, or if only earlier versions have used it.
pub(super) async fn read_token(place: &Place, directory: &str) -> Result<Option<u64>, Error> {
    let path = Path::from(format!("{directory}/{OWNER}"));
    let token = read_text(place, &path).await?.map(|text| text.parse()).transpose();
    token.map_err(|_| failed(format_args!("{path} in the archive is damaged: delete this object")))
}

/// Replaces the token while this node leads the `meta` group, and otherwise keeps its claim up to date. It runs until the service is dropped.
pub(super) async fn keep_claim(backups: Weak<Backups>) {
    let mut last: Option<((bool, u64), Instant)> = None;
    let mut holders: Option<Vec<NodeId>> = None;
    while let Some(backups) = backups.upgrade().filter(|backups| backups.control.is_serving()) {
        let Ok(archiving) = backups.archiving() else { return };
        // This also shows that the archived `meta` log is that of this cluster.
        let leads = archiving.known(META_GROUP).is_some() && backups.control.is_meta_leader();
        let role = (leads, archiving.claim.lock().epoch);
        // When the cluster grows, those who know the token may become a minority, which could be lost.
        let is_at_risk = holders.as_ref().is_some_and(|nodes| !backups.control.is_meta_quorum(nodes.iter().copied()));
        if is_at_risk || last.is_none_or(|(before, at)| before != role || at.elapsed() >= TOKEN_INTERVAL) {
            last = Some((role, Instant::now()));
            let result = match leads {
                true => backups.replace_token(None).await.map(Some),
                false => backups.own_directory().await.map(|_| None),
            };
            // The archiver reports the failures that matter.
            holders = result.unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot renew the claim to the archive's directory");
                holders.take().filter(|_| leads)
            });
        }
        drop(backups);
        tokio::time::sleep(TICK).await;
    }
}

impl Backups {
    /// The directory of this cluster in the archive, for reading.
    pub fn archive_name(&self) -> String {
        let state = self.control.state();
        let name = state.archive_directories().last().map(|last| last.name.as_str()).or(state.layout().cluster());
        name.map_or_else(|| format!("{:016x}", self.control.node_id()), str::to_owned)
    }

    /// Returns the directory that this cluster may change, and begins a new one if necessary. It waits while that is undecided.
    pub(super) async fn own_directory(&self) -> Result<String, Error> {
        let archiving = self.archiving()?;
        self.follow_directory(archiving);
        {
            let claim = archiving.claim.lock();
            if claim.confirmed_at.is_some_and(|at| at.elapsed() < CLAIM_TTL) {
                return Ok(claim.directory.clone());
            }
        }
        Ok(Box::pin(self.confirm_directory()).await?.0)
    }

    /// Fails unless the cluster still owns this directory.
    pub(super) async fn check_owns(&self, directory: &str) -> Result<(), Error> {
        match self.own_directory().await? == directory {
            true => Ok(()),
            false => Err(failed("the cluster has just begun a new directory in the archive")),
        }
    }

    /// Notices that another node has begun a new directory.
    pub(super) fn follow_directory(&self, archiving: &Archiving) {
        let (mut claim, directory) = (archiving.claim.lock(), self.archive_name());
        if claim.directory != directory {
            *claim = Claim { directory, epoch: claim.epoch + 1, confirmed_at: None };
        }
    }

    /// Like [`Backups::own_directory`], but it always reads the token, and returns it too.
    async fn confirm_directory(&self) -> Result<(String, Option<u64>), Error> {
        loop {
            if self.control.has_followed_meta()
                && let Some(confirmed) = self.try_to_confirm().await?
            {
                return Ok(confirmed);
            }
            self.control.check_serving()?;
            tokio::time::sleep(TICK).await;
        }
    }

    async fn try_to_confirm(&self) -> Result<Option<(String, Option<u64>)>, Error> {
        let (archiving, began, directory) = (self.archiving()?, Instant::now(), self.archive_name());
        let state = self.control.state();
        if state.archive_directories().last().map_or(timelines_in(&directory), |last| &last.timeline)
            != self.control.timelines()
        {
            return self.leave_directory(&directory, "the cluster has begun a new timeline").await.map(|()| None);
        }
        let epoch = archiving.claim.lock().epoch;
        let (token, is_in_previous) = archiving.archive.find_directory(&directory).await?;
        if let Some(token) = token.filter(|token| self.control.archive_tokens().recognize(*token) != Recognition::Known)
        {
            let responses = self.ask_nodes::<Recognition>(ArchiveRequest::Recognize(token)).await;
            match responses.values().max() {
                Some(Recognition::Known) => {}
                Some(Recognition::Unconfirmed) => return Ok(None),
                _ if self.control.is_meta_quorum(responses.keys().copied()) => {
                    return self
                        .leave_directory(&directory, "the data is a copy, or has gone back in time")
                        .await
                        .map(|()| None);
                }
                _ => {
                    return Err(failed(
                        "too few nodes respond to tell whether the archive's directory belongs to this cluster",
                    ));
                }
            }
        }
        self.follow_directory(archiving);
        let mut claim = archiving.claim.lock();
        // A later check may have overtaken this one.
        if claim.directory != directory || claim.epoch != epoch {
            return Ok(None);
        }
        claim.epoch += u64::from(archiving.archive.use_previous(is_in_previous));
        claim.confirmed_at = Some(began);
        Ok(Some((directory, token)))
    }

    /// Begins a new directory, unless another node has left this one already.
    pub(super) async fn leave_directory(&self, directory: &str, why: &str) -> Result<(), Error> {
        self.archiving()?.claim.lock().confirmed_at = None;
        let (name, timeline) = (Uuid::new_v4().to_string(), self.control.timelines().to_owned());
        let new = ArchiveDirectory { name: name.clone(), timeline, parent: directory.to_owned(), since: own_time() };
        // The settings may keep fewer backups than the schedule that was set.
        let archive = &self.archiving()?.archive;
        let schedule = archive.schedule(directory).await?;
        self.control.change_cold(&ColdCommand::BeginDirectory(new)).await?;
        if self.archive_name() == name {
            tracing::warn!(old = directory, new = name, "beginning a new directory in the archive, because {why}");
            if let Some(schedule) = schedule {
                archive.use_previous(false);
                archive.put_schedule(&name, schedule).await?;
            }
        }
        Ok(())
    }

    /// Uploads a new token to `place`, which by default is where the directory is. It returns the nodes that know the token.
    pub(super) async fn replace_token(&self, place: Option<&Place>) -> Result<Vec<NodeId>, Error> {
        let ((directory, old), new) = (self.confirm_directory().await?, Uuid::new_v4().as_u64_pair().1);
        // The old one is repeated, so that failed uploads do not push it out.
        let remembered = self.ask_nodes::<()>(ArchiveRequest::Remember([new].into_iter().chain(old).collect())).await;
        if !self.control.is_meta_quorum(remembered.keys().copied()) {
            return Err(failed("too few nodes have stored the archive's new token"));
        }
        let store = place.unwrap_or(self.archiving()?.archive.place()).store().await.map_err(failed)?;
        store.put(&Path::from(format!("{directory}/{OWNER}")), new.to_string().into()).await.map_err(failed)?;
        Ok(remembered.into_keys().collect())
    }

    /// Returns the nodes that are not lost, including this one.
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        let state = self.control.state();
        state
            .layout()
            .nodes()
            .iter()
            .filter(|(_, node)| node.site.state != NodeState::Lost)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Returns the responses of those [nodes](Backups::nodes) that give one in time.
    pub(super) async fn ask_nodes<T: DeserializeOwned>(&self, request: ArchiveRequest) -> BTreeMap<NodeId, T> {
        let asked = self.nodes().into_iter().map(|id| {
            let request = request.clone();
            async move {
                let response = match id == self.control.node_id() {
                    true => decode(&self.respond_about_archive(request).await.ok()?),
                    false => ask(self.control.clients()?, id, &PeerRequest::Archive(request), RESPONSE_TIMEOUT).await,
                };
                Some((id, response.ok()?))
            }
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Returns the encoded response to a request of another node.
    pub async fn respond_about_archive(&self, request: ArchiveRequest) -> Result<Vec<u8>, Error> {
        match request {
            ArchiveRequest::Recognize(token) => return Ok(encode(&self.control.archive_tokens().recognize(token))),
            ArchiveRequest::Report(shard) => return Ok(encode(&self.report_on_shard(shard)?)),
            ArchiveRequest::CanMove => return Ok(encode(&self.archiving()?.archive.previous.is_some())),
            ArchiveRequest::Remember(tokens) => {
                let (control, call) = (Arc::clone(&self.control), self.control.begin_request()?);
                blocking(move || Ok(control.archive_tokens().remember(&tokens).map(|()| drop((control, call)))?))
                    .await?;
            }
            ArchiveRequest::Recheck(shards) => {
                let archiving = self.archiving()?;
                archiving.claim.lock().confirmed_at = None;
                shards.iter().for_each(|shard| _ = archiving.led.lock().remove(shard));
            }
        }
        Ok(encode(&()))
    }
}
