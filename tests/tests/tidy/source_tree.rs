//! Reads the source files of the repository.

use std::fmt;
use std::fs;
use std::path::Path;

use anyhow::Context;

/// Folders without sources.
const SKIPPED: [&str; 4] = ["target", "node_modules", ".git", "results"];

/// A violation of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LintFinding {
    /// The file, relative to the root of the repository.
    pub(crate) file: String,
    /// The line, counted from 1; 0 for the whole file.
    pub(crate) line: usize,
    /// The problem, and what to do.
    pub(crate) what: String,
}

impl LintFinding {
    pub(crate) fn new(file: &str, line: usize, what: impl Into<String>) -> Self {
        Self { file: file.to_owned(), line, what: what.into() }
    }
}

impl fmt::Display for LintFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file, self.line, self.what)
    }
}

/// A file with its text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SourceFile {
    /// The path relative to the root of the repository, with `/`.
    pub(crate) path: String,
    /// The text.
    pub(crate) text: String,
}

/// The files that are checked.
#[derive(Debug, Default)]
pub(crate) struct SourceTree {
    /// The manifests of all packages.
    pub(crate) packages: Vec<SourceFile>,
    /// Every `.rs` file.
    pub(crate) sources: Vec<SourceFile>,
    /// Every `.md` file.
    pub(crate) documents: Vec<SourceFile>,
}

impl SourceTree {
    /// Reads the files below `root`.
    pub(crate) fn read(root: &Path) -> anyhow::Result<Self> {
        let mut tree = Self::default();
        for folder in ["crates", "gateway", "tests", "bench", "docker", "docs"] {
            tree.walk(root, &root.join(folder))?;
        }
        for path in ["README.md", "CONTRIBUTING.md"] {
            tree.documents
                .push(SourceFile { path: path.to_owned(), text: fs::read_to_string(root.join(path))? });
        }
        tree.packages.sort_by(|left, right| left.path.cmp(&right.path));
        tree.sources.sort_by(|left, right| left.path.cmp(&right.path));
        Ok(tree)
    }

    fn walk(&mut self, root: &Path, folder: &Path) -> anyhow::Result<()> {
        for entry in fs::read_dir(folder).with_context(|| format!("list {}", folder.display()))? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if path.is_dir() {
                if !SKIPPED.contains(&name.as_str()) {
                    self.walk(root, &path)?;
                }
                continue;
            }
            let files = match (name.as_str(), path.extension()) {
                ("Cargo.toml", _) => &mut self.packages,
                (_, Some(ending)) if ending == "rs" => &mut self.sources,
                (_, Some(ending)) if ending == "md" => &mut self.documents,
                _ => continue,
            };
            let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
            let path = path.strip_prefix(root).unwrap_or(&path).to_string_lossy().into_owned();
            files.push(SourceFile { path, text });
        }
        Ok(())
    }
}
