//! Checks that each child of `index` uses only the children that `mod.rs` declares before it. Tests are exempt.

use std::fs;
use std::path::{Path, PathBuf};

/// Tests run in the folder of the crate.
const ROOT: &str = "src/index";

/// Returns the source files in `folder` and its subfolders, except for those of tests.
fn sources(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths
        .filter(|path| !path.file_stem().unwrap().to_string_lossy().ends_with("tests"))
        .flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] })
        .filter(|path| path.extension().is_some_and(|extension| extension == "rs"))
        .collect()
}

/// Returns the names that a line takes from `index`, in a module that is `depth` levels below it. A glob or a group in
/// braces yields an empty name.
fn names_used(line: &str, depth: usize) -> impl Iterator<Item = &str> {
    let code = line.split("//").next().unwrap();
    let relative = "super::".repeat(depth);
    code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':')
        .filter_map(move |path| path.strip_prefix("crate::index::").or_else(|| path.strip_prefix(&relative)))
        .filter_map(|path| path.split("::").next())
}

/// The re-exports of `mod.rs` are rejected too, because they would hide where an item comes from.
#[test]
fn a_child_of_index_uses_only_earlier_ones() {
    let root = fs::read_to_string(Path::new(ROOT).join("mod.rs")).unwrap();
    let declarations = root.lines().filter_map(|line| line.trim_start_matches("pub ").strip_prefix("mod "));
    let order: Vec<&str> = declarations.map(|name| name.trim_end_matches(';')).collect();
    let mut violations = Vec::new();
    for path in sources(Path::new(ROOT)) {
        let stem = path.strip_prefix(ROOT).unwrap().with_extension("");
        // A `disabled.rs` takes the place of the `mod.rs` beside it.
        let module: Vec<_> = stem.iter().filter(|part| *part != "mod" && *part != "disabled").collect();
        let Some(child) = module.first() else { continue };
        let allowed = &order[..=order.iter().position(|name| name == child).unwrap()];
        let text = fs::read_to_string(&path).unwrap();
        for (number, line) in (1..).zip(text.lines().take_while(|line| !line.ends_with("mod tests {"))) {
            if names_used(line, module.len()).any(|name| !allowed.contains(&name)) {
                violations.push(format!("{}:{number}: {}", path.display(), line.trim()));
            }
        }
    }
    assert!(violations.is_empty(), "these lines use a later module or a re-export:\n{}", violations.join("\n"));
}
