//! Checks that this package enables every feature that the tests of the workspace enable.

use std::fs;
use std::path::Path;

fn dev_dependencies(package: &Path) -> Vec<String> {
    let manifest = fs::read_to_string(package.join("Cargo.toml")).unwrap_or_default();
    let lines = manifest.lines().skip_while(|line| *line != "[dev-dependencies]").skip(1);
    lines.take_while(|line| !line.is_empty()).map(str::to_owned).collect()
}

#[test]
fn every_dev_dependency_of_the_workspace_is_listed() {
    let crates = fs::read_dir("../../crates").unwrap().map(|entry| entry.unwrap().path());
    let mut missing: Vec<_> = crates.chain(["../..".into()]).flat_map(|package| dev_dependencies(&package)).collect();
    assert!(!missing.is_empty());
    let listed = dev_dependencies(Path::new("."));
    missing.retain(|line| !listed.contains(line) && (!line.starts_with("quiver-") || line.contains("features")));
    assert!(missing.is_empty(), "add these lines to tests/features/Cargo.toml: {missing:#?}");
}
