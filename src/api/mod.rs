//! The released API of the REST and gRPC layer.

mod listeners;

pub mod auth {
    pub use quiver_api::auth::{Denied, Keys, presented_key};
}
pub mod checks {
    pub use quiver_api::checks::{
        At, Checked, FILTER_DEPTH_MAX, GRPC_BODY, Invalid, PREFETCH_DEPTH_MAX, VECTOR_NAME_BYTES_MAX, ValidationErrors,
        at_least, at_most, checked, collection_config, collection_config_diff, count_from_u64, datetime, deadline,
        dense, each, field_condition, filter_depth, flat_multi, geo_point, geo_polygon, geo_radius, hnsw_ef,
        known_name, limit, min_should, multi, name, new_vector, not_empty, path, payload, point_copy, prefetch_depth,
        quantization, slice, sparse, strict_mode, vector_name, vectors_to_update, within,
    };
}
pub mod connections {
    pub use quiver_api::connections::{CallUnderWay, ConnectionLimit, ConnectionState, admit};
}
pub mod grpc {
    pub use super::listeners::serve;
    #[cfg(any(test, feature = "testing"))]
    pub use quiver_api::grpc::fuzzing;
    pub use quiver_api::grpc::{GrpcSettings, MESSAGE_BYTES_MAX, ServeError, grpc_status};
    pub mod pb;
    pub mod codec {
        pub use quiver_proto::codec::{Codec, Inspect, StrictDecoder, inspected};
    }
}
pub mod inference {
    pub use quiver_api::inference::{Inference, Input, Models, Purpose, Tokens, vector};
}
pub mod key_set {
    pub use quiver_api::key_set::{CurrentKeys, KeySet, KeySetError, discovery_url, key_set_url};
}
pub mod levels {
    pub use quiver_api::levels::{
        GROUP_SIZE_DEFAULT, LIMIT_DEFAULT, LevelParts, MATRIX_LIMIT_DEFAULT, MATRIX_SAMPLE_DEFAULT, dbsf, decay,
        depth_of, level, max_sparse_dims, mmr, old_recommend, operands, order_by, oversampling, recommend,
        relevance_feedback, rrf, text, variable,
    };
}
pub mod limiter {
    pub use quiver_api::limiter::Limiter;
}
pub mod offload {
    pub use quiver_api::offload::converted;
}
pub mod responses {
    pub use quiver_api::responses::Responses;
}
pub mod rest {
    pub use super::listeners::router;
    #[cfg(any(test, feature = "testing"))]
    pub use quiver_api::rest::fuzzing;
    pub use quiver_api::rest::{AuditReader, Console, Hosts, RestSettings, TakeLine};
}
pub mod status {
    pub use quiver_api::status::{ApiError, Failure, Kind, PROTOCOL_VERSION, RetryAfterS, TITLE};
}
pub mod times {
    pub use quiver_api::times::{with_zone, without_zone};
}
pub mod tokens {
    pub use quiver_api::tokens::{AccessRule, Issuer};
}
pub mod version {
    pub use quiver_api::version::PROTOCOL_VERSION;
}
