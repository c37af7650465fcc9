//! The released API of the transport between nodes.

pub use quiver_peer::{
    AddressBook, AnswerStream, Credentials, JoinError, JoinHandler, JoinRequest, JoinResponse, NotReplaceableError,
    PeerClients, PeerServeError, PeerSettings, PeerTls, RequestHandler, accept, check_replaceable,
    cluster_before_founding, cluster_of, join, member_at, refuse, serve, serve_waiting,
};
