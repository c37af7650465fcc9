//! Checks the rules of ARCHITECTURE.md that the compiler does not: which modules and crates a module may use, what pure
//! modules must not do, and what no file may contain.
//!
//! It searches the text of source files, without comments, string literals and the tests at a file's end.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

/// The crates in `crates/`. A crate may depend only on those before it.
const CRATES: [&str; 26] = [
    "json",
    "meter",
    "model",
    "text",
    "simd",
    "paging",
    "payload",
    "core",
    "inference",
    "commands",
    "proto",
    "bench",
    "storage",
    "shard",
    "cluster",
    "runtime",
    "tls",
    "raft",
    "peer",
    "control",
    "engine",
    "admin",
    "backup",
    "service",
    "api",
    "server",
];

/// A crate has at most this many lines, without its tests.
const CRATE_LINES_MAX: usize = 25_000;

/// The modules of `quiver-core`.
const CORE_MODULES: [&str; 3] = ["distance", "index", "memory"];

/// In these crates, a module may use only itself and those before it.
const LAYERED: [(&str, &[&str]); 3] =
    [("paging", &["pager", "slots", "checkpoint"]), ("payload", &["index", "filter"]), ("core", &CORE_MODULES)];

/// Modules without side effects other than on storage: no clock, no threads of their own, no randomness.
const PURE_MODULES: [&str; 10] =
    ["model", "text", "simd", "paging", "payload", "distance", "index", "memory", "storage", "shard"];

/// The directories of all code.
const ALL_CODE: [&str; 4] = ["crates", "src", "tests", "benches"];

/// Words that pure modules must not contain, with the reason.
const IMPURE: [(&str, &str); 10] = [
    ("async", "pure modules are synchronous"),
    ("Instant::now", "replicas must not depend on a clock; a deadline or a stop flag comes from the caller"),
    ("SystemTime", "replicas must not depend on a clock"),
    ("Timestamp::now", "replicas must not depend on a clock"),
    ("env::var", "settings are passed as parameters"),
    ("thread::spawn", "threads are passed in by the caller"),
    ("thread::scope", "threads are passed in by the caller"),
    ("thread::Builder", "threads are passed in by the caller"),
    ("thread::sleep", "waiting is up to the caller"),
    ("RandomState", "its seed is random; use a hasher with a fixed one"),
];

/// The exceptions. Callers choose IDs, vectors and the indices of sparse vectors, so their tables have a random seed, as a `HashMap` has.
/// Nothing depends on their order. A stop flag reads the clock only to decide when its thread yields the CPU.
const IMPURE_IN: [(&str, &str); 4] = [
    ("crates/model/src/stop.rs", "Instant::now"),
    ("crates/storage/src/point_db/vector_reads/locations.rs", "RandomState"),
    ("crates/paging/src/slots/ids.rs", "RandomState"),
    ("crates/core/src/index/sparse/mod.rs", "RandomState"),
];

/// Every dependency of `quiver-core`, with the modules that may use it. For the other crates, the manifest says this.
const CORE_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("quiver_meter", &["memory"]),
    ("quiver_model", &["distance", "index"]),
    ("quiver_paging", &["index", "memory"]),
    ("quiver_simd", &["distance", "index"]),
    ("serde", &["index"]),
    ("crc32fast", &["index"]),
    ("simsimd", &["distance"]),
    ("bytemuck", &["distance", "index"]),
    ("libc", &["memory"]),
    ("parking_lot", &["index", "memory"]),
    ("thiserror", &["index"]),
    ("half", &["index"]),
    ("foldhash", &["index"]),
    ("fastrand", &["index"]),
    ("wgpu", &["index"]),
];

/// Dependencies that one crate hides from all others.
const CONFINED: [(&str, &str); 3] = [("rocksdb", "storage"), ("openraft", "raft"), ("object_store", "backup")];

/// Functions of tokio that are compiled again for each future or closure. `quiver_runtime::task` has others.
const COMPILED_PER_CALL: [&str; 2] = ["tokio::spawn", "tokio::task::spawn_blocking"];

/// Macros for unfinished work and debugging.
const LEFTOVERS: [&str; 5] = ["dbg!", "todo!", "unimplemented!", "println!", "eprintln!"];

/// Words without meaning, which names of types and files must not contain.
const EMPTY_WORDS: [&str; 11] =
    ["Manager", "Helper", "Util", "Utils", "Common", "Base", "Internal", "Impl", "Holder", "Container", "Wrapper"];

/// A source file.
struct Source {
    /// Relative to the repository, with slashes.
    path: String,
    text: String,
    /// `text` with comments and literals replaced by spaces.
    code: String,
    /// `code` without the tests at its end.
    shipped: String,
}

impl Source {
    fn read(root: &Path, path: &Path) -> Source {
        let text = fs::read_to_string(path).expect("a readable source file");
        let code = blanked(&text);
        let path = path.strip_prefix(root).expect("below the root").to_string_lossy().replace('\\', "/");
        // Only compiled for tests and `make fuzz`.
        let is_fuzzing = path.ends_with("/fuzzing.rs") || path.contains("/fuzzing/");
        let is_test_file = ["/tests/", "/simulation/"].iter().any(|folder| path.contains(folder));
        let is_test_file = is_test_file || path.ends_with("tests.rs") || is_fuzzing;
        let shipped = if is_test_file { String::new() } else { code[..tests_begin(&code)].to_string() };
        Source { path, text, code, shipped }
    }

    /// The crate of the file. In `quiver-core` it is the top-level module or `lib`, and outside `crates/` it is empty.
    fn module(&self) -> &str {
        let inside = ["crates/core/src/", "crates/"].iter().find_map(|start| self.path.strip_prefix(start));
        let inside = inside.unwrap_or("");
        inside.split('/').next().unwrap_or("").trim_end_matches(".rs")
    }
}

/// Where the tests at a file's end begin, or its end. Tests in files of their own are declared anywhere.
fn tests_begin(code: &str) -> usize {
    const ATTRIBUTE: &str = "#[cfg(test)]\n";
    let is_module = |line: &str| {
        let starts = ["mod ", "pub(super) mod ", "pub(crate) mod "];
        line.ends_with('{') && starts.iter().any(|start| line.starts_with(start))
    };
    let mut attributes = code.match_indices(ATTRIBUTE).map(|(at, _)| at);
    let tests = attributes.find(|at| code[at + ATTRIBUTE.len()..].lines().next().is_some_and(is_module));
    tests.unwrap_or(code.len())
}

/// The repository's root, in which tests run.
fn root() -> PathBuf {
    PathBuf::new()
}

/// All files in `folder` and its subfolders, sorted.
pub(crate) fn all_files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() { found.extend(all_files(&path)) } else { found.push(path) }
    }
    found.sort();
    found
}

/// As [`all_files`], with this extension.
pub(crate) fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = all_files(folder);
    found.retain(|path| path.extension().is_some_and(|have| have == extension));
    found
}

fn sources(folder: &str) -> Vec<Source> {
    files(&root().join(folder), "rs").iter().map(|path| Source::read(&root(), path)).collect()
}

fn shipped_sources() -> Vec<Source> {
    packages().flat_map(|package| sources(&format!("{package}src"))).collect()
}

/// Returns the text of all code that is compiled into the program, without the tests.
pub(crate) fn shipped_text() -> String {
    shipped_sources().iter().map(|source| &source.text[..source.shipped.len()]).collect()
}

/// The directories of the server and of its crates, as prefixes of paths.
fn packages() -> impl Iterator<Item = String> {
    CRATES.iter().map(|name| format!("crates/{name}/")).chain([String::new()])
}

/// Fails with a list of all complaints.
fn assert_none(complaints: &[String]) {
    let mut list = String::new();
    for complaint in complaints {
        let _ = writeln!(list, "  {complaint}");
    }
    assert!(complaints.is_empty(), "{} complaints:\n{list}", complaints.len());
}

/// Replaces comments and literals by spaces, and keeps line breaks.
fn blanked(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out: Vec<u8> = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let end = literal_or_comment_end(bytes, at);
        if end == at {
            out.push(bytes[at]);
            at += 1;
        } else {
            out.extend(bytes[at..end].iter().map(|&byte| if byte == b'\n' { b'\n' } else { b' ' }));
            at = end;
        }
    }
    String::from_utf8(out).expect("only whole literals and comments were blanked")
}

/// The end of the comment or literal that begins at `at`, or `at` if none does.
fn literal_or_comment_end(bytes: &[u8], at: usize) -> usize {
    let rest = &bytes[at..];
    let after = |needle: &[u8], from: usize| {
        rest[from..]
            .windows(needle.len())
            .position(|window| window == needle)
            .map_or(bytes.len(), |found| at + from + found + needle.len())
    };
    let follows_name = at > 0 && (bytes[at - 1].is_ascii_alphanumeric() || bytes[at - 1] == b'_');
    match rest {
        [b'/', b'/', ..] => after(b"\n", 2) - 1,
        [b'/', b'*', ..] => after(b"*/", 2),
        [b'r', b'"' | b'#', ..] if !follows_name || bytes[at - 1] == b'b' => {
            let hashes = rest[1..].iter().take_while(|&&byte| byte == b'#').count();
            if rest.get(1 + hashes) != Some(&b'"') {
                return at; // r#name
            }
            let close: Vec<u8> = std::iter::once(b'"').chain(std::iter::repeat_n(b'#', hashes)).collect();
            after(&close, 2 + hashes)
        }
        [b'"', ..] => {
            let mut end = 1;
            while end < rest.len() && rest[end] != b'"' {
                end += if rest[end] == b'\\' { 2 } else { 1 };
            }
            (at + end + 1).min(bytes.len())
        }
        // A character, not a lifetime: 'x' or an escape.
        [b'\'', b'\\', ..] => after(b"'", 3),
        [b'\'', ..] => {
            let width = std::str::from_utf8(&rest[1..rest.len().min(5)])
                .map_or_else(|error| std::str::from_utf8(&rest[1..1 + error.valid_up_to()]), Ok)
                .ok()
                .and_then(|text| text.chars().next())
                .map_or(0, char::len_utf8);
            if width > 0 && rest.get(1 + width) == Some(&b'\'') { at + width + 2 } else { at }
        }
        _ => at,
    }
}

/// Whether `line` contains `word` as a whole word. `word` may contain `::` and `!`.
fn has_word(line: &str, word: &str) -> bool {
    let is_name = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word).any(|(at, _)| {
        !line[..at].chars().next_back().is_some_and(is_name)
            && !line[at + word.len()..].chars().next().is_some_and(is_name)
    })
}

/// The modules after `crate::` in `code`, with their line numbers: `crate::a::b` and `crate::{a, b::c}`.
fn modules_used(code: &str) -> Vec<(usize, String)> {
    let mut used = Vec::new();
    for (at, _) in code.match_indices("crate::") {
        if code[..at].ends_with(['$', ':']) {
            continue;
        }
        let line = code[..at].matches('\n').count() + 1;
        let rest = &code[at + "crate::".len()..];
        let name = |text: &str| text.trim().split(|c: char| !c.is_alphanumeric() && c != '_').next().map(String::from);
        match rest.strip_prefix('{') {
            None => used.extend(name(rest).map(|name| (line, name))),
            Some(group) => {
                let (mut depth, mut start) = (0, 0);
                for (end, byte) in group.bytes().enumerate() {
                    match byte {
                        b'{' => depth += 1,
                        b'}' if depth > 0 => depth -= 1,
                        b',' | b'}' if depth == 0 => {
                            used.extend(
                                name(&group[start..end]).filter(|name| !name.is_empty()).map(|name| (line, name)),
                            );
                            start = end + 1;
                            if byte == b'}' {
                                break;
                            }
                        }
                        _ => {}
                    }
                }
            }
        }
    }
    used
}

#[test]
fn a_module_uses_only_modules_before_it() {
    let mut complaints = Vec::new();
    for (name, modules) in LAYERED {
        for source in sources(&format!("crates/{name}/src")) {
            let is_own = |module: &&str| source.path.starts_with(&format!("crates/{name}/src/{module}"));
            let Some(own) = modules.iter().position(is_own) else { continue };
            for (line, used) in modules_used(&source.shipped) {
                if !modules[..=own].contains(&used.as_str()) {
                    complaints.push(format!("{}:{line}: {} must not use {used}", source.path, modules[own]));
                }
            }
        }
    }
    assert_none(&complaints);
}

#[test]
fn a_crate_depends_only_on_crates_before_it() {
    let mut complaints = Vec::new();
    for (position, name) in CRATES.into_iter().enumerate() {
        for dependency in dependencies(&format!("crates/{name}/Cargo.toml")) {
            let is_later = dependency.strip_prefix("quiver_").is_some_and(|own| !CRATES[..position].contains(&own));
            let is_hidden = CONFINED.iter().any(|(confined, owner)| *confined == dependency && *owner != name);
            let is_impure = PURE_MODULES.contains(&name) && ["tokio", "futures", "fastrand"].contains(&&*dependency);
            if is_later || is_hidden || is_impure {
                complaints.push(format!("{name} must not depend on {dependency}"));
            }
        }
    }
    assert_none(&complaints);
}

/// Private fields keep the layers apart, except for two functions that the released Rust API needs.
#[test]
fn handlers_reach_the_data_only_through_the_service() {
    let below = ["storage", "cluster", "raft", "peer", "control", "engine", "admin", "backup"];
    let mut used = dependencies("crates/api/Cargo.toml");
    used.retain(|name| name.strip_prefix("quiver_").is_some_and(|name| below.contains(&name)));
    let mut complaints: Vec<String> = used.iter().map(|name| format!("api must not depend on {name}")).collect();
    for source in sources("crates").iter().filter(|source| source.path != "crates/control/src/components.rs") {
        for (number, line) in source.shipped.lines().enumerate() {
            if [".unguarded_parts", "::unguarded_parts", "Components::of"].iter().any(|call| line.contains(call)) {
                complaints.push(format!("{}:{}: this bypasses authorization", source.path, number + 1));
            }
        }
    }
    assert_none(&complaints);
}

/// Cargo already keeps the crates from depending on the library `quiver`, because that would be a cycle.
#[test]
fn the_program_does_not_use_the_released_api() {
    for file in ["src/main.rs", "src/cli.rs"] {
        assert!(!names_crate(&Source::read(&root(), Path::new(file)).code, "quiver"), "{file} uses the library");
    }
}

/// Otherwise the benchmark could share code, and its cost, with the server that it measures.
#[test]
fn the_load_generator_uses_only_the_grpc_messages_of_the_server() {
    let mut own = dependencies("crates/bench/Cargo.toml");
    own.retain(|name| name.starts_with("quiver_"));
    assert_eq!(own, ["quiver_commands", "quiver_proto"]);
}

#[test]
fn every_file_belongs_to_a_listed_crate_or_module() {
    let listed: BTreeSet<&str> = CRATES.into_iter().chain(CORE_MODULES).chain(["lib", "patches"]).collect();
    let strays = sources("crates").into_iter().filter(|source| !listed.contains(source.module()));
    assert_none(&strays.map(|source| format!("{} is not in a listed module", source.path)).collect::<Vec<_>>());
}

/// With `--nocapture` this prints the size of each crate.
#[test]
fn no_crate_is_too_large() {
    for package in packages() {
        let lines: usize = sources(&format!("{package}src")).iter().map(|source| source.shipped.lines().count()).sum();
        println!("{lines:>6} {package}src");
        assert!(lines <= CRATE_LINES_MAX, "{package}src has {lines} lines without its tests: split it");
    }
}

#[test]
fn every_dependency_is_used_and_only_in_its_modules() {
    let allowed: BTreeMap<&str, &[&str]> = CORE_DEPENDENCIES.iter().copied().collect();
    let mut complaints = Vec::new();
    // The generated code of `quiver-proto` is not among the sources.
    for package in packages().filter(|package| package != "crates/proto/") {
        let sources = sources(&format!("{package}src"));
        for dependency in dependencies(&format!("{package}Cargo.toml")) {
            let mut users = sources.iter().filter(|source| names_crate(&source.shipped, &dependency)).peekable();
            if users.peek().is_none() {
                complaints.push(format!("{package}Cargo.toml: {dependency} is not used"));
            }
            if package == "crates/core/" {
                let modules = allowed.get(dependency.as_str()).copied().unwrap_or_default();
                let strangers = users.filter(|source| !modules.contains(&source.module()));
                complaints.extend(strangers.map(|source| format!("{} must not use {dependency}", source.path)));
            }
        }
    }
    assert_none(&complaints);
}

/// Whether the code has `axum::` or `use axum`, for example. Neither `my_axum::` nor `super::axum::` counts.
fn names_crate(code: &str, name: &str) -> bool {
    let begins_path = |at: usize| !code[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == ':');
    code.match_indices(&format!("{name}::")).any(|(at, _)| begins_path(at)) || has_word(code, &format!("use {name}"))
}

/// The crates under `[dependencies]`, by their names in code.
fn dependencies(manifest: &str) -> Vec<String> {
    let manifest = fs::read_to_string(root().join(manifest)).expect("a manifest");
    let lines = manifest.lines().skip_while(|line| *line != "[dependencies]").skip(1);
    lines
        .take_while(|line| !line.starts_with('[') && *line != "# Only for src/fuzzing.")
        .filter_map(|line| Some(line.split_once(" = ")?.0.trim_end_matches(".workspace").replace('-', "_")))
        .collect()
}

#[test]
fn pure_modules_have_no_runtime_clock_environment_or_thread() {
    let mut complaints = Vec::new();
    for source in shipped_sources().iter().filter(|source| PURE_MODULES.contains(&source.module())) {
        let is_excepted = |word: &str| IMPURE_IN.contains(&(source.path.as_str(), word));
        for (number, line) in source.shipped.lines().enumerate() {
            for (word, why) in IMPURE.iter().filter(|(word, _)| has_word(line, word) && !is_excepted(word)) {
                complaints.push(format!("{}:{}: {word}: {why}", source.path, number + 1));
            }
        }
    }
    assert_none(&complaints);
}

#[test]
fn tasks_are_compiled_once_per_type_of_result() {
    let mut complaints = Vec::new();
    // The last three do not depend on `quiver-runtime`.
    let may_call = |source: &Source| ["runtime", "bench", "commands", "inference"].contains(&source.module());
    for source in shipped_sources().iter().filter(|source| !may_call(source)) {
        for (number, line) in source.shipped.lines().enumerate() {
            for word in COMPILED_PER_CALL.iter().filter(|word| has_word(line, word)) {
                complaints.push(format!("{}:{}: {word}: call that of quiver_runtime::task", source.path, number + 1));
            }
        }
    }
    assert_none(&complaints);
}

#[test]
fn every_file_begins_with_a_doc_comment() {
    let missing: Vec<String> = ALL_CODE
        .into_iter()
        .flat_map(sources)
        .filter(|source| !source.text.starts_with("//! "))
        .map(|source| format!("{} does not begin with //!", source.path))
        .collect();
    assert_none(&missing);
}

#[test]
fn every_unsafe_has_a_safety_comment() {
    let mut complaints = Vec::new();
    for source in ALL_CODE.into_iter().flat_map(sources) {
        let text: Vec<&str> = source.text.lines().collect();
        for (number, line) in source.code.lines().enumerate() {
            if !has_word(line, "unsafe") || line.contains("unsafe_") {
                continue;
            }
            // A declaration documents what callers must ensure, a use explains why it is ensured.
            let is_declaration = ["unsafe fn", "unsafe trait", "unsafe extern"].iter().any(|word| line.contains(word));
            let wanted = if is_declaration { "# Safety" } else { "SAFETY:" };
            // What a trait says of safety holds for its methods, and for those of its implementations.
            let item = text[..=number].iter().rposition(|line| line.starts_with(char::is_alphabetic)).unwrap_or(number);
            if is_declaration
                && text[item].trim_start_matches("unsafe ").starts_with("impl")
                && has_word(text[item], "for")
            {
                continue;
            }
            let commented = if is_declaration && has_word(text[item], "trait") { item } else { number };
            let has_comment = text[..commented]
                .iter()
                .rev()
                .take_while(|above| {
                    let above = above.trim_start();
                    above.starts_with("//") || above.starts_with("#[") || ends_open(above)
                })
                .any(|above| above.contains(wanted));
            if !has_comment && !text[number].contains(wanted) {
                complaints.push(format!("{}:{}: unsafe without {wanted}", source.path, number + 1));
            }
        }
    }
    assert_none(&complaints);
}

/// Whether the statement continues on the next line, so that the comment above it applies there, too.
fn ends_open(line: &str) -> bool {
    ["=", "(", "&&", "||", "return", "+"].iter().any(|end| line.trim_end().ends_with(end))
}

#[test]
fn no_file_has_unfinished_code_or_debug_output() {
    let mut complaints = Vec::new();
    for source in shipped_sources().iter().filter(|source| source.path != "src/main.rs") {
        for (number, line) in source.shipped.lines().enumerate() {
            for word in LEFTOVERS.iter().filter(|word| has_word(line, word)) {
                complaints.push(format!("{}:{}: {word}", source.path, number + 1));
            }
        }
    }
    assert_none(&complaints);
}

#[test]
fn tests_run_the_same_code_as_users() {
    let differing = shipped_sources().into_iter().filter(|source| source.shipped.contains("cfg!(test)"));
    assert_none(&differing.map(|source| format!("{} uses cfg!(test)", source.path)).collect::<Vec<_>>());
}

#[test]
fn names_have_no_meaningless_words() {
    let mut complaints = Vec::new();
    for source in ALL_CODE.into_iter().flat_map(sources) {
        let stem = source.path.rsplit('/').next().unwrap_or("").trim_end_matches(".rs");
        if EMPTY_WORDS.iter().any(|word| stem.split('_').any(|part| part.eq_ignore_ascii_case(word))) {
            complaints.push(format!("{}: the file's name has a meaningless word", source.path));
        }
        for (number, line) in source.code.lines().enumerate() {
            for kind in ["struct ", "enum ", "trait ", "type "] {
                let Some((before, rest)) = line.split_once(kind) else { continue };
                if !before.trim().is_empty() && !before.trim_start().starts_with("pub") {
                    continue;
                }
                let name = rest.split(|c: char| !c.is_alphanumeric()).next().unwrap_or("");
                if camel_parts(name).iter().any(|part| EMPTY_WORDS.contains(&part.as_str())) {
                    complaints.push(format!("{}:{}: {name} has a meaningless word", source.path, number + 1));
                }
            }
        }
    }
    assert_none(&complaints);
}

/// `LogStoreError` to `Log`, `Store`, `Error`.
fn camel_parts(name: &str) -> Vec<String> {
    let mut parts: Vec<String> = Vec::new();
    for c in name.chars() {
        match parts.last_mut() {
            Some(part) if !c.is_uppercase() => part.push(c),
            _ => parts.push(c.to_string()),
        }
    }
    parts
}

#[test]
fn every_test_file_is_listed() {
    let main = fs::read_to_string(root().join("tests/it/main.rs")).expect("tests/it/main.rs");
    let mut unlisted = Vec::new();
    for entry in fs::read_dir(root().join("tests/it")).expect("tests/it").flatten() {
        let name = entry.file_name().to_string_lossy().trim_end_matches(".rs").to_string();
        if name != "main" && !main.contains(&format!("mod {name};")) {
            unlisted.push(format!("tests/it/{name} is not in main.rs: its tests never run"));
        }
    }
    assert_none(&unlisted);
}

#[test]
fn no_file_contains_a_local_path() {
    // Split, so that this file does not contain them.
    let paths = [concat!("/ro", "ot/"), concat!("/wo", "rk/"), concat!("/ho", "me/")];
    let mut complaints = Vec::new();
    for folder in ["crates", "console", "src", "tests", "benches", "scripts", "proto", "packaging", "helm", ".ci"] {
        for extension in ["rs", "py", "sh", "js", "mjs", "ts", "tsx", "json", "proto", "toml", "yaml", "md", "txt", ""]
        {
            for path in own_files(&root().join(folder), extension) {
                let Ok(text) = fs::read_to_string(&path) else { continue };
                for (number, line) in text.lines().enumerate() {
                    if paths.iter().any(|machine| line.contains(machine)) {
                        complaints.push(format!("{}:{}: {}", path.display(), number + 1, line.trim()));
                    }
                }
            }
        }
    }
    assert_none(&complaints);
}

/// Like [`files`], without dependencies and build outputs. An empty extension stands for files without one.
fn own_files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        let name = entry.file_name();
        if path.is_dir() {
            if name != "node_modules" && name != "target" && name != ".venv" && name != "__pycache__" {
                found.extend(own_files(&path, extension));
            }
        } else if path.extension().map_or(extension.is_empty(), |have| have == extension) {
            found.push(path);
        }
    }
    found
}

mod text_functions {
    //! Tests of the functions above.

    use super::{blanked, camel_parts, has_word, modules_used, tests_begin};

    #[test]
    fn literals_and_comments_are_blanked() {
        let check =
            |text: &str, want: &str| assert_eq!(blanked(text).split_whitespace().collect::<Vec<_>>().join(" "), want);
        check("a // b\nc", "a c");
        check("a /* b\n */ c", "a c");
        check(r#"a("b // c") d"#, "a( ) d");
        check(r#"a("\"b") c"#, "a( ) c");
        check("a(r#\"b \" c\"#) d", "a( ) d");
        check("a('\"') b('x') c('\\'') d", "a( ) b( ) c( ) d");
        check("fn a<'b>(c: &'b str) {}", "fn a<'b>(c: &'b str) {}");
        check("a('ä') b", "a( ) b");
    }

    #[test]
    fn code_after_the_declaration_of_tests_is_shipped() {
        let shipped = "#[cfg(test)]\nmod tests;\nfn a() {}\n#[cfg(test)]\nfn b() {}\n";
        assert_eq!(tests_begin(shipped), shipped.len());
        assert_eq!(tests_begin(&format!("{shipped}#[cfg(test)]\npub(crate) mod tests {{\n}}\n")), shipped.len());
    }

    #[test]
    fn modules_are_found_in_paths_and_groups() {
        let used = |code: &str| modules_used(code).into_iter().map(|(_, name)| name).collect::<Vec<_>>().join(" ");
        assert_eq!(used("use crate::model::Id; crate::raft::Node::new()"), "model raft");
        assert_eq!(used("use crate::{model::{a, b}, raft, };"), "model raft");
        assert_eq!(used("$crate::model"), "");
    }

    #[test]
    fn only_whole_words_are_found() {
        assert!(has_word("  async fn", "async") && has_word("x = todo!()", "todo!"));
        assert!(!has_word("is_async", "async") && !has_word("my_todo!()", "todo!"));
        assert_eq!(camel_parts("LogStoreError"), ["Log", "Store", "Error"]);
    }
}
