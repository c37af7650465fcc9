//! Generates the protobuf messages, servers and clients of `proto/`, without `protoc`.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

const PROTOS: &str = "../../proto";

fn main() -> Result<(), Box<dyn Error>> {
    // Not the folder: its time changes with each clone.
    for file in fs::read_dir(PROTOS)? {
        println!("cargo:rerun-if-changed={}", file?.path().display());
    }
    let mut compiler = protox::Compiler::new([PROTOS])?;
    compiler.include_imports(true).open_file("qdrant.proto")?;

    // What the reflection service shows.
    let out_dir = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out_dir.join("qdrant_descriptor.bin"), compiler.encode_file_descriptor_set())?;

    let mut messages = tonic_prost_build::Config::new();
    messages.prost_path("crate::packed_floats");
    tonic_prost_build::configure()
        .emit_rerun_if_changed(false)
        .codec_path("crate::codec::Codec")
        // Methods that are not built are answered before they are called.
        .generate_default_stubs(true)
        // Ordered like our payloads, so that answers are the same bytes every time.
        .btree_map(".")
        .compile_fds_with_config(compiler.file_descriptor_set(), messages)?;

    // Between nodes: another package, and no part of what reflection shows.
    let peer = protox::compile(["peer.proto"], [PROTOS])?;
    tonic_prost_build::configure().emit_rerun_if_changed(false).compile_fds(peer)?;
    Ok(())
}
