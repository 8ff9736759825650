//! Runs all repository checks and prints their complaints.

mod anchors;
mod cycles;
mod docs;
mod excerpts;
mod exercises;
mod files;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// A Rust source of the repository.
struct Source {
    /// Relative to the root.
    path: PathBuf,
    text: String,
}

pub(crate) fn run() -> ExitCode {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap_or(Path::new("."));
    let mut sources = Vec::new();
    collect(root, root, &mut sources);
    sources.sort_by(|left, right| left.path.cmp(&right.path));
    let mut complaints = Vec::new();
    for source in &sources {
        files::check(source, &mut complaints);
    }
    cycles::check(&sources, &mut complaints);
    files::check_tests_are_declared(&sources, &mut complaints);
    docs::check(root, &mut complaints);
    for complaint in &complaints {
        eprintln!("{complaint}");
    }
    eprintln!(
        "tidy: {} files, {} complaints",
        sources.len(),
        complaints.len()
    );
    if complaints.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn collect(root: &Path, folder: &Path, sources: &mut Vec<Source>) {
    let Ok(entries) = std::fs::read_dir(folder) else {
        return;
    };
    for entry in entries.flatten() {
        let path = entry.path();
        let name = entry.file_name();
        if path.is_dir() {
            if name != "target" && !name.to_string_lossy().starts_with('.') {
                collect(root, &path, sources);
            }
        } else if path.extension().is_some_and(|extension| extension == "rs")
            && let Ok(text) = std::fs::read_to_string(&path)
        {
            let path = path.strip_prefix(root).unwrap_or(&path).to_path_buf();
            sources.push(Source { path, text });
        }
    }
}
