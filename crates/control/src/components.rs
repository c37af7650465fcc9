//! Access to the private fields of the control plane, for tests and for the deprecated `quiver::service::Service::engine`.

use std::ops::Deref;
use std::sync::Arc;

use crate::ControlPlane;

macro_rules! components {
    ($($field:ident: $type:ty,)*) => {
        /// A control plane together with clones of its fields.
        pub struct Components {
            $(pub $field: $type,)*
            /// It is dropped last, because it holds the lock of the data directory.
            control: Arc<ControlPlane>,
        }

        impl Components {
            pub fn of(control: &Arc<ControlPlane>) -> Components {
                Components { $($field: Clone::clone(&control.$field),)* control: Arc::clone(control) }
            }
        }
    };
}

components! {
    gate: Arc<crate::Gate>,
    meta: Arc<quiver_cluster::Meta>,
    meta_group: quiver_raft::Group,
    node_id: quiver_cluster::NodeId,
    shards: Arc<crate::Shards>,
    background: Arc<crate::Background>,
    gpu: Option<Arc<crate::NodeGpu>>,
    node: Arc<quiver_raft::Node>,
    logs: Arc<quiver_storage::LogDb>,
    points: quiver_storage::PointDb,
    memory: Arc<quiver_core::memory::Memory>,
    recall: Option<crate::RecallSettings>,
}

impl Deref for Components {
    type Target = Arc<ControlPlane>;

    fn deref(&self) -> &Arc<ControlPlane> {
        &self.control
    }
}
