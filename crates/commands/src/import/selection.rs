//! Decides which entries of a directory are imported: by `.gitignore` files, `--include` and `--exclude`.

use std::path::{Path, PathBuf};

use ignore::gitignore::{Gitignore, GitignoreBuilder};

use super::Flags;
use crate::Failure;

/// Dependencies and generated files, which are ignored even without a `.gitignore`.
const GENERATED: [&str; 8] = [
    "node_modules/",
    "__pycache__/",
    "package-lock.json",
    "pnpm-lock.yaml",
    "*.min.js",
    "*.min.css",
    "~$*",
    "*.collection.json",
];
/// A directory with one of these files is a cache or a Python environment.
const GENERATED_MARKS: [&str; 2] = ["CACHEDIR.TAG", "pyvenv.cfg"];
/// Next to one of these files, `target` holds build results.
const BUILD_FILES: [&str; 2] = ["Cargo.toml", "pom.xml"];

/// The rules during a walk through one directory tree.
pub(super) struct Selection {
    /// The canonical path of the current directory.
    directory: PathBuf,
    include: Gitignore,
    exclude: Gitignore,
    /// The rules of the current directory come last, and take precedence. `None` stands for `--no-ignore`.
    ignores: Option<Vec<Gitignore>>,
}

impl Selection {
    pub(super) fn new(flags: &Flags, root: &Path) -> Result<Selection, Failure> {
        let root =
            root.canonicalize().map_err(|error| Failure::File { path: root.to_owned(), why: error.to_string() })?;
        let depth = root.ancestors().position(|directory| directory.join(".git").exists()).unwrap_or(0);
        let mut ignores: Vec<Gitignore> = root.ancestors().take(depth + 1).map(rules_of).collect();
        ignores.push(patterns(&root, &GENERATED)?);
        ignores.reverse();
        let (include, exclude) = (patterns(&root, &flags.include)?, patterns(&root, &flags.exclude)?);
        Ok(Selection { directory: root, include, exclude, ignores: (!flags.no_ignore).then_some(ignores) })
    }

    /// Calls `walk` with the rules of a subdirectory.
    pub(super) fn within(&mut self, name: &Path, walk: impl FnOnce(&mut Selection)) {
        self.directory.push(name);
        self.ignores.iter_mut().for_each(|ignores| ignores.push(rules_of(&self.directory)));
        walk(self);
        self.ignores.iter_mut().for_each(|ignores| drop(ignores.pop()));
        self.directory.pop();
    }

    /// Whether `--include` or `--exclude` leaves out an entry of the current directory.
    pub(super) fn excludes(&self, name: &Path, is_directory: bool) -> bool {
        let path = self.directory.join(name);
        let is_included = is_directory
            || self.include.is_empty()
            || self.include.matched_path_or_any_parents(&path, false).is_ignore();
        !is_included || self.exclude.matched(&path, is_directory).is_ignore()
    }

    /// Whether an entry of the current directory is generated, or listed in a `.gitignore`.
    pub(super) fn ignores(&self, name: &Path, is_directory: bool) -> bool {
        let (Some(ignores), path) = (&self.ignores, self.directory.join(name)) else { return false };
        let has_any = |directory: &Path, names: &[&str]| names.iter().any(|name| directory.join(name).exists());
        match ignores.iter().rev().map(|rules| rules.matched(&path, is_directory)).find(|rule| !rule.is_none()) {
            Some(rule) => rule.is_ignore(),
            None if !is_directory => false,
            None => has_any(&path, &GENERATED_MARKS) || (name == "target" && has_any(&self.directory, &BUILD_FILES)),
        }
    }
}

/// Like Git, this skips lines that are not valid patterns, and goes on after bytes that are not UTF-8.
fn rules_of(directory: &Path) -> Gitignore {
    let mut builder = GitignoreBuilder::new(directory);
    for name in [".git/info/exclude", ".gitignore"] {
        let bytes = std::fs::read(directory.join(name)).unwrap_or_default();
        encoding_rs::UTF_8.decode(&bytes).0.lines().for_each(|line| drop(builder.add_line(None, line)));
    }
    builder.build().unwrap_or_else(|_| Gitignore::empty())
}

fn patterns(root: &Path, lines: &[impl AsRef<str>]) -> Result<Gitignore, Failure> {
    let mut builder = GitignoreBuilder::new(root);
    let added = lines
        .iter()
        .map(AsRef::as_ref)
        .try_for_each(|line| builder.add_line(None, if line.starts_with("./") { &line[1..] } else { line }).map(drop));
    added
        .and_then(|()| builder.build())
        .map_err(|error| Failure::Refused(format!("`--include` or `--exclude`: {error}")))
}
