# Sourced by the other scripts: where things are kept, and the prebuilt RocksDB.
# Nothing is written into the clone but data/ (the demo).
set -euo pipefail

ROOT="$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)"
cd "$ROOT"
export QUIVER_CACHE="${QUIVER_CACHE:-$HOME/.cache/quiver}"
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$QUIVER_CACHE/target}"
# scripts/setup puts Node.js into the cache if that of the system is too old.
export PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$QUIVER_CACHE/node/bin:$PATH"
export PYTHONPYCACHEPREFIX="$QUIVER_CACHE/pycache"
# Container images often set this. Every Python process would then compile its imports again, which takes seconds.
unset PYTHONDONTWRITEBYTECODE
# The Python suites start servers while gRPC channels are open, and gRPC's fork handlers may abort the child before its exec.
export GRPC_ENABLE_FORK_SUPPORT=0

# The architecture to build for. On x86-64 Linux, it may be set to aarch64. The default is not exported, because make passes it to compilers.
TARGET_ARCH="${TARGET_ARCH:-$(uname -m)}"
is_cross_build() { [[ "$TARGET_ARCH" != "$(uname -m)" ]]; }

# All builds but release builds link the RocksDB in this directory, which scripts/rocksdb fills with a prebuilt library.
rocksdb_version="$(sed -n '/^name = "librocksdb-sys"$/{n;s/^version = "\(.*\)"$/\1/p}' Cargo.lock)"
checksum() { sha256sum | cut -c1-8; }
prebuilt_rocksdb="$QUIVER_CACHE/rocksdb-$rocksdb_version-prebuilt-$(cat scripts/rocksdb .config/conda/rocksdb.*.lock | checksum)"
export ROCKSDB_LIB_DIR="${ROCKSDB_LIB_DIR:-$prebuilt_rocksdb}"
# With ROCKSDB_STATIC a crate takes it in. Without, only the linker needs it, so it can be compiled beside the crates; but then it
# follows the libraries that it uses, which GNU's linker does not accept. Rust has another one on this platform.
if [[ "$(uname -s) $TARGET_ARCH" == "Linux x86_64" ]]; then unset ROCKSDB_STATIC; else export ROCKSDB_STATIC=1; fi

# Packages and benchmarks call this before they build. It selects a compiler that targets glibc 2.28, unless $CXX names another one,
# and a RocksDB that is compiled from source, because the prebuilt library does not use the CPU's CRC instructions.
use_release_toolchain() {
    local prefix
    if is_cross_build; then
        use_cross_toolchain
    elif [[ -z "${CXX:-}" ]]; then
        if prefix="$(scripts/conda compiler)"; then
            use_conda_compiler "$prefix"
        else
            echo "The system's compiler is used instead, so the binary may not run with an older glibc than this machine's." >&2
            export CXX=c++
        fi
    fi
    if [[ "$ROCKSDB_LIB_DIR" == "$prebuilt_rocksdb" ]]; then
        ROCKSDB_LIB_DIR="$QUIVER_CACHE/rocksdb-$rocksdb_version-source-$(cat scripts/compile-rocksdb - <<<"$CXX" | checksum)"
    fi
}

use_conda_compiler() { # use_conda_compiler PREFIX
    export CC="$1/bin/$TARGET_ARCH-conda-linux-gnu-cc" CXX="$1/bin/$TARGET_ARCH-conda-linux-gnu-c++"
    export "CARGO_TARGET_${TARGET_ARCH^^}_UNKNOWN_LINUX_GNU_LINKER=$CC"
}

# Makes Cargo build for $TARGET_ARCH, and run programs and tests under qemu-user.
use_cross_toolchain() {
    local prefix
    prefix="$(scripts/conda "compiler-for-$TARGET_ARCH")"
    use_conda_compiler "$prefix"
    export AR="${CC%cc}ar" STRIP="${CC%cc}strip" HOST_CC=cc HOST_CXX=c++ HOST_AR=ar
    export CARGO_BUILD_TARGET="$TARGET_ARCH-unknown-linux-gnu" QEMU_LD_PREFIX="$prefix/$TARGET_ARCH-conda-linux-gnu/sysroot"
    QEMU_SET_ENV="LD_LIBRARY_PATH=$(dirname "$("$CC" -print-file-name=libgcc_s.so.1)")"
    export QEMU_SET_ENV
    export "BINDGEN_EXTRA_CLANG_ARGS_${CARGO_BUILD_TARGET//-/_}=--sysroot=$QEMU_LD_PREFIX"
    export "CARGO_TARGET_${TARGET_ARCH^^}_UNKNOWN_LINUX_GNU_RUNNER=qemu-$TARGET_ARCH"
    if [[ ! -d "$(rustc --print target-libdir --target "$CARGO_BUILD_TARGET")" ]] && ! rustup target add "$CARGO_BUILD_TARGET" 2>/dev/null; then
        use_standard_library_sources
        export CARGO_UNSTABLE_BUILD_STD=std
    fi
}

# Runs a program that was built for $TARGET_ARCH. A cross build needs use_release_toolchain first.
run_built() { if is_cross_build; then "qemu-$TARGET_ARCH" "$@"; else "$@"; fi; }

# Prints the directory with the sources of a dependency: crate_sources NAME
crate_sources() {
    cargo metadata --format-version 1 --locked --filter-platform "$(rustc -vV | sed -n 's/^host: //p')" |
        grep -o "\"manifest_path\":\"[^\"]*/$1-[0-9][^\"/]*/Cargo.toml\"" | sed 's/^[^:]*:"//; s|/Cargo.toml"$||'
}

# The archive of the web console, which the program takes in. If this is set and empty, it gets none, and node is not needed.
own_console="$QUIVER_CACHE/console/console.tar.gz"
export QUIVER_CONSOLE="${QUIVER_CONSOLE-$own_console}"
builds_console() { [[ "$QUIVER_CONSOLE" == "$own_console" ]]; }
build_console() { if builds_console; then scripts/console >/dev/null; fi; }

# What every build needs first.
before_build() {
    scripts/rocksdb
    build_console
    before_linking
}

# What a build needs that links nothing yet.
before_linking() {
    scripts/mtimes
    # For `GET /`: the last commit that changed what is compiled. So other commits compile nothing anew.
    local compiled=(Cargo.toml Cargo.lock build.rs proto crates src)
    QUIVER_COMMIT="${QUIVER_COMMIT-$(git log -1 --format=%H -- "${compiled[@]}" 2>/dev/null || true)}"
    export QUIVER_COMMIT
}

# Clippy's driver is a compiler that also lints. With it, the code is compiled once for both the lints and the tests.
lint_while_compiling() {
    RUSTC_WORKSPACE_WRAPPER="$(rustc --print sysroot)/bin/clippy-driver"
    export RUSTC_WORKSPACE_WRAPPER CLIPPY_ARGS=-Dwarnings CLIPPY_CONF_DIR="$CARGO_TARGET_DIR"
    # Cargo records the full path of this file. If that were in a clone, deleting the clone would invalidate the shared build.
    mkdir -p "$CLIPPY_CONF_DIR"
    cmp -s clippy.toml "$CLIPPY_CONF_DIR/clippy.toml" || cp clippy.toml "$CLIPPY_CONF_DIR"
}

# Puts the pinned version of a Cargo subcommand on the PATH, and compiles it where conda-forge is unavailable: use_cargo_tool NAME
use_cargo_tool() {
    local prefix version
    if ! prefix="$(scripts/conda "cargo-$1")"; then
        prefix="$QUIVER_CACHE/cargo-tools"
        version="$(sed -n "s|.*/cargo-$1-\([^-]*\)-.*|\1|p" ".config/conda/cargo-$1.linux-64.lock")"
        cargo install --locked --root "$prefix" "cargo-$1@$version"
    fi
    PATH="$prefix/bin:$PATH"
}

# Lets `cargo -Zbuild-std` compile the standard library.
use_standard_library_sources() {
    export RUSTC_BOOTSTRAP=1
    [[ -d "$(rustc --print sysroot)/lib/rustlib/src" ]] || rustup component add rust-src || fail "this toolchain lacks the component rust-src"
}

# Many tests wait for a timer or a disk, so more of them run at once than there are cores.
export NEXTEST_TEST_THREADS="${NEXTEST_TEST_THREADS:-$(($(nproc) * 3))}"

# Suites test the program $QUIVER_BINARY, or else a new build.
build_tested() {
    if [[ -z "${QUIVER_BINARY:-}" ]]; then
        scripts/build
        export QUIVER_BINARY="$CARGO_TARGET_DIR/release/quiver"
    fi
}

# MiB of memory of this machine; 0 if it does not say.
memory_mb() { echo $(($(getconf _PHYS_PAGES 2>/dev/null || echo 0) * $(getconf PAGE_SIZE) >> 20)); }

# The demo's server.
DATA="${QUIVER_DATA:-$ROOT/data}"
HTTP_PORT="${QUIVER_HTTP_PORT:-6333}"
GRPC_PORT="${QUIVER_GRPC_PORT:-6334}"
PID_FILE="$DATA/quiver.pid"
LOG_FILE="$DATA/quiver.log"

say() { printf '\033[1m==> %s\033[0m\n' "$*"; }
fail() { printf 'error: %s\n' "$*" >&2; exit 1; }

# Prints the demo server's pid if it runs.
server_pid() {
    local pid
    pid="$(cat "$PID_FILE" 2>/dev/null)" || return 1
    grep -qszF "$DATA/storage" "/proc/$pid/cmdline" && echo "$pid"
}

# Builds the benchmark of the index alone, and prints its path.
index_benchmark() {
    use_release_toolchain
    cargo bench --no-run --locked -p quiver-core --bench index --message-format json-render-diagnostics |
        sed -n 's/.*"kind":\["bench"\].*"name":"index".*"executable":"\([^"]*\)".*/\1/p'
}
