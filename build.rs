//! Generates the released gRPC types for the library, and locates the web console for the binary.

use std::error::Error;
use std::path::{self, Path};
use std::{env, fs};

use prost::Message;
use tonic_prost_build::FileDescriptorSet;

fn main() -> Result<(), Box<dyn Error>> {
    // These options are part of the released API, so they do not follow those in crates/proto.
    tonic_prost_build::configure()
        .codec_path("quiver_proto::codec::Codec")
        .generate_default_stubs(true)
        .btree_map(".")
        .compile_fds(FileDescriptorSet::decode(&include_bytes!("src/api/grpc/released.binpb")[..])?)?;

    // `main.rs` gets the path in `QUIVER_CONSOLE`, or that of an empty file. The archive is not read here, so the console can be built
    // while the libraries compile.
    println!("cargo:rerun-if-env-changed=QUIVER_CONSOLE");
    let empty = Path::new(&env::var("OUT_DIR")?).join("no-console");
    fs::write(&empty, "")?;
    let archive = env::var_os("QUIVER_CONSOLE").filter(|named| !named.is_empty()).map_or(Ok(empty), path::absolute)?;
    println!("cargo:rustc-env=QUIVER_CONSOLE={}", archive.display());
    Ok(())
}
