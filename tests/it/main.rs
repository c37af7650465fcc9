//! The integration tests, in one binary so that RocksDB is linked once. `tidy` checks that every file here is listed.

// Test helpers may panic, too; clippy exempts only functions marked as tests.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::disallowed_methods)]

mod access;
mod audit;
mod backups;
mod bench;
mod clients_rust;
mod cluster;
mod compat;
mod connections;
mod console;
mod disk_space;
mod embedded;
mod explain;
mod full_disk;
mod gpu;
mod grpc;
mod grpc_fields;
mod http2;
mod memory;
mod metrics;
mod operations;
mod process;
mod released;
mod rest;
mod scrub;
mod snapshots;
mod start;
mod tidy;
mod tls;
mod traces;
