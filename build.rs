//! Passes the path in `QUIVER_CONSOLE`, or that of an empty file, to `main.rs`. The archive is not read here, so the console can be
//! built while the libraries compile.

use std::error::Error;
use std::path::{self, Path};
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-env-changed=QUIVER_CONSOLE");
    let empty = Path::new(&env::var("OUT_DIR")?).join("no-console");
    fs::write(&empty, "")?;
    let archive = env::var_os("QUIVER_CONSOLE").filter(|named| !named.is_empty()).map_or(Ok(empty), path::absolute)?;
    println!("cargo:rustc-env=QUIVER_CONSOLE={}", archive.display());
    Ok(())
}
