//! The state of a request that all steps of a read share.
//!
//! [`Engine::read`](crate::Engine::read) creates the context and puts it into the [`CollectionRoute`], which every step receives.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use quiver_model::payload::PayloadForm;
use tokio::sync::RwLock;

use crate::pool::{Admission, Lane};
use crate::route::CollectionRoute;
use crate::seen::TraceRecorder;

/// The state of one request. Clones record into the same trace and share their admission to the search pool.
#[derive(Clone)]
pub struct RequestContext {
    /// Records the plan of the request, and accounts for the memory of its response.
    pub(crate) trace: TraceRecorder,
    /// Tracks whether the search pool has accepted the request.
    pub(crate) admission: Admission,
    /// Distinguishes queries of one collection that may differ much in their cost, such as those of different vectors.
    pub(crate) cost_class: u64,
    /// Whether there was an earlier attempt. Rate limits charge only the first attempt.
    pub(crate) is_retry: bool,
    /// Whether the client has said that it omits the tenant filter on purpose.
    pub(crate) covers_all_tenants: bool,
    /// It is present while the request must not wake shards, and becomes true once it has left some out. See `dry_run`.
    pub(crate) dry_run: Option<Arc<AtomicBool>>,
    /// When the request looked up its collection for the first time.
    pub(crate) began: Instant,
    /// The form in which whole payloads are fetched.
    pub(crate) payload_form: PayloadForm,
    /// Its reads on other nodes share this lock. One that has to run alone holds it exclusively.
    pub(crate) remote_reads: Arc<RwLock<()>>,
}

impl RequestContext {
    /// Creates a context that records into the enclosing [`with_trace`](crate::with_trace), if there is one.
    pub(crate) fn new(admission: Admission) -> RequestContext {
        RequestContext {
            trace: TraceRecorder::current(),
            admission,
            cost_class: 0,
            is_retry: false,
            covers_all_tenants: false,
            dry_run: None,
            began: Instant::now(),
            payload_form: PayloadForm::Parsed,
            remote_reads: Arc::default(),
        }
    }
}

impl CollectionRoute {
    /// Returns the admission of the request, in its lane of the search pool. A tenant is identified by its token or by its shard key.
    pub(crate) fn admission(&self) -> Admission {
        let key = self.shards.first().and_then(|shard| shard.place().key.as_ref());
        let tenant = self.tenant.as_ref().map(|tenant| tenant.values().collect::<Vec<_>>());
        let lane =
            Lane::of_collection(self.collection.created_index).divided_by((key, tenant, self.context.cost_class));
        self.context.admission.in_lane(lane)
    }

    /// Returns the route for one of `count` concurrent parts of a batch. The search pool admits each of several parts separately,
    /// because otherwise all but the first would be queued ahead of other requests.
    pub(crate) fn for_one_of(&self, count: usize) -> CollectionRoute {
        let mut route = self.clone();
        if count > 1 {
            route.context.admission = Admission::once();
        }
        route
    }
}
