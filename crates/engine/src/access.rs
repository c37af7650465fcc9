//! Who calls, and what for. A transport authenticates each call and gets the service for its caller
//! ([`Engine::for_caller`]).
//!
//! - What concerns the whole server is decided when the [`Caller`] is made, by what its operation needs.
//! - A collection is found by its name or alias only if the caller may do to it what the operation needs
//!   ([`Engine::check_access`]). Without a right to it, it makes no difference whether it exists.
//! - Which of its points the caller sees is decided by its `tenant`.
//!
//! So no operation checks anything by itself. What it needs stands in the table of operations (`api::rest`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use quiver_cluster::MetaState;
use quiver_model::query::ScrollRequest;
use quiver_model::{Filter, Path, PayloadSelector, VectorSelector};
use serde_json::Value;

use crate::read::{LINEARIZABLE, Scroll};
use crate::tenant::{Tenant, having};
use crate::{Engine, Error, ReadOptions, note_name, with_trace};

/// Longest time for finding a [`RequiredPoint`].
const REQUIRED_POINT_TIMEOUT: Duration = Duration::from_secs(5);

/// What an operation needs of its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Nothing, also when keys are set.
    Nothing,
    /// A right to anything. The operation shows only what the caller may know.
    AnyRight,
    /// To read points of a collection, or to know its name.
    ReadPoints,
    /// To change points of a collection.
    WritePoints,
    /// To know a collection as a whole: its settings, shards and size.
    ReadCollection,
    /// To read a collection's snapshots.
    ReadSnapshots,
    /// To change a collection's indexes and vectors, and to make and delete its snapshots.
    WriteCollection,
    /// To read everything, and how the server is doing.
    ReadServer,
    /// To change everything.
    Manage,
}

/// The rights of a key or token.
#[derive(Clone, Debug, PartialEq)]
pub enum Rights {
    /// To do everything.
    Full,
    /// To read everything.
    ReadOnly,
    /// To these collections. A token names each once.
    Collections(Arc<[CollectionRights]>),
}

/// Rights to one collection.
#[derive(Clone, Debug, PartialEq)]
pub struct CollectionRights {
    /// Its name, or an alias of it.
    pub collection: String,
    /// To do what.
    pub mode: CollectionMode,
    /// With whose points; `None`: with all.
    pub tenant: Option<Arc<Tenant>>,
}

/// What may be done to a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollectionMode {
    /// Reads.
    Read,
    /// Reads, but no snapshots, and changes of points.
    ReadWritePoints,
    /// Everything, but for its settings, shards and existence.
    ReadWrite,
}

/// A caller's token is valid only while this collection has a point that passes the filter.
#[derive(Clone, Debug, PartialEq)]
pub struct RequiredPoint {
    collection: String,
    filter: Filter,
}

/// Why a caller with a valid key or token is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Forbidden {
    /// It may read everything, and change nothing.
    #[error("the client has read-only access")]
    ReadOnly,
    /// It has no right to any collection with which it could do this.
    #[error("the client is not allowed to perform this operation")]
    Operation,
    /// It has no right to this collection, which may not exist.
    #[error("the client has no access to collection {name}")]
    Collection {
        /// As the caller wrote it.
        name: String,
    },
    /// It has a right to this collection, but not to do this.
    #[error("the client is not allowed to perform this operation on collection {name}")]
    OnCollection {
        /// As the caller wrote it.
        name: String,
    },
    /// The change could make points of a tenant those of another, or take shared points from another.
    #[error("points would lose the payload values that the client is restricted to")]
    GivenAway,
    /// The result would depend on points of others.
    #[error("{what} cannot be restricted to the client's points")]
    NotByTenant {
        /// The kind of read.
        what: &'static str,
    },
    /// A read of several collections, in which the caller has the points of different tenants.
    #[error("the client is restricted to different points in each of these collections")]
    OtherTenants,
}

/// The caller of one operation.
#[derive(Clone, Debug)]
pub struct Caller {
    rights: Rights,
    need: Need,
    requires: Option<Arc<RequiredPoint>>,
}

impl CollectionRights {
    fn allow(&self, need: Need) -> bool {
        let is_whole = self.tenant.is_none();
        match need {
            Need::Nothing | Need::AnyRight | Need::ReadPoints => true,
            Need::WritePoints => self.mode != CollectionMode::Read,
            Need::ReadCollection => is_whole,
            Need::ReadSnapshots => is_whole && self.mode != CollectionMode::ReadWritePoints,
            Need::WriteCollection => is_whole && self.mode == CollectionMode::ReadWrite,
            Need::ReadServer | Need::Manage => false,
        }
    }
}

impl RequiredPoint {
    /// A point of this collection that has all of these values; `None`: one is no string, boolean or integer.
    pub fn new(collection: String, fields: &[(Path, Value)]) -> Option<RequiredPoint> {
        Some(RequiredPoint { collection, filter: having(fields)? })
    }
}

impl Caller {
    /// Fails if these rights are not enough for the operation, whatever it is about. `requires`: of its token.
    pub fn new(rights: Rights, need: Need, requires: Option<Arc<RequiredPoint>>) -> Result<Caller, Forbidden> {
        let writes = matches!(need, Need::WritePoints | Need::WriteCollection | Need::Manage);
        let refused = match &rights {
            Rights::ReadOnly if writes => Some(Forbidden::ReadOnly),
            Rights::Collections(known) if !known.iter().any(|one| one.allow(need)) => Some(Forbidden::Operation),
            _ => None,
        };
        refused.map_or(Ok(Caller { rights, need, requires }), Err)
    }

    /// This process itself, or another node.
    pub(crate) fn trusted() -> Caller {
        Caller { rights: Rights::Full, need: Need::Manage, requires: None }
    }
}

impl Engine {
    /// The service as this caller may use it. Fails if its token is not valid any more.
    pub async fn for_caller(&self, caller: Caller) -> Result<Engine, Error> {
        if let Some(required) = &caller.requires {
            self.check_required(required).await?;
        }
        Ok(Engine { caller, ..self.clone() })
    }

    /// The future is boxed because it is large, and most requests do not need it.
    fn check_required<'a>(&'a self, required: &'a RequiredPoint) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let request = &ScrollRequest {
                offset: None,
                limit: 1,
                filter: Some(required.filter.clone()),
                order_by: None,
                with_payload: PayloadSelector::None,
                with_vectors: VectorSelector::None,
            };
            let options = ReadOptions { deadline: Some(Instant::now() + REQUIRED_POINT_TIMEOUT), ..LINEARIZABLE };
            // Not admitted as a read: the limits of that collection are for those who use it.
            let found = self.read(&required.collection, options, |route| async move {
                let route = self.barrier(route, options).await?;
                self.gather_one(&route, Scroll::new(request.clone()), options).await
            });
            // Traced apart from the call, which is about another collection.
            let (page, _) = with_trace(found).await;
            match page {
                Ok(page) if !page.points.is_empty() => Ok(()),
                Ok(_) | Err(Error::CollectionNotFound { .. }) => Err(Error::CallerUnknown),
                Err(error) => Err(error),
            }
        })
    }

    /// Fails if the caller may not do to the collection of this name or alias what its operation needs.
    pub async fn check_access(&self, name: &str) -> Result<(), Error> {
        let is_allowed = || self.check_rights(&self.control.state(), name);
        let known = is_allowed();
        match &known {
            Ok(()) => note_name(name),
            Err(_) => self.note_refused(name),
        }
        match known {
            // An alias may lead elsewhere by now.
            Err(_) if !self.control.is_meta_current() => {
                // Boxed: other calls are not to make room for it.
                Box::pin(self.control.sync_meta()).await?;
                is_allowed()
            }
            known => known,
        }
    }

    /// The caller's rights, with those to aliases as rights to the collections that these lead to now. So a collection may have
    /// several, which are in the order in which they count.
    pub fn rights(&self) -> Rights {
        let Rights::Collections(known) = &self.caller.rights else { return self.caller.rights.clone() };
        let state = self.control.state();
        let (mut by_name, mut by_alias) = (Vec::new(), Vec::new());
        for one in known.iter() {
            for name in state.own_names(&one.collection) {
                let list = if name == one.collection { &mut by_name } else { &mut by_alias };
                list.push(CollectionRights { collection: name.to_owned(), ..one.clone() });
            }
        }
        Rights::Collections(by_name.into_iter().chain(by_alias).collect())
    }

    /// Records which collection a refused call is about, by its name or alias. Other calls look it up, which records it.
    pub fn note_refused(&self, name: &str) {
        note_name(own_name(&self.control.state(), name));
    }

    /// As [`Engine::check_access`], by this state. Of several collections the caller needs the right to each.
    pub(crate) fn check_rights(&self, state: &MetaState, name: &str) -> Result<(), Error> {
        if !state.names_several(name) {
            return self.tenant(state, name).map(drop);
        }
        // Told as the caller has written it: it is not to learn what an alias stands for.
        let as_written = |error| match error {
            Error::Forbidden(Forbidden::OnCollection { .. }) => Forbidden::OnCollection { name: name.to_owned() },
            _ => Forbidden::Collection { name: name.to_owned() },
        };
        let mut names = state.own_names(name).into_iter();
        names.try_for_each(|own| self.tenant(state, own).map(drop)).map_err(|error| Error::Forbidden(as_written(error)))
    }

    /// As [`Engine::check_access`]. Returns the caller's tenant in this collection; `None`: it sees all points.
    pub fn tenant(&self, state: &MetaState, name: &str) -> Result<Option<Arc<Tenant>>, Error> {
        let Rights::Collections(known) = &self.caller.rights else { return Ok(None) };
        let wanted = own_name(state, name);
        let by_name = known.iter().filter(|one| one.collection == wanted);
        let by_alias =
            known.iter().filter(|one| one.collection != wanted && state.own_names(&one.collection).contains(&wanted));
        // Aliases may be moved to one collection: then the caller has all of these rights to it.
        let mut rights = by_name.chain(by_alias).peekable();
        let has_any = rights.peek().is_some();
        match rights.find(|one| one.allow(self.caller.need)) {
            Some(rights) => Ok(rights.tenant.clone()),
            None if has_any => Err(Error::Forbidden(Forbidden::OnCollection { name: name.to_owned() })),
            None => Err(Error::Forbidden(Forbidden::Collection { name: name.to_owned() })),
        }
    }
}

/// The name of the collection that an alias leads to; any other name as it is.
fn own_name<'a>(state: &'a MetaState, name: &'a str) -> &'a str {
    state.collection(name).map_or(name, |collection| collection.name.as_str())
}
