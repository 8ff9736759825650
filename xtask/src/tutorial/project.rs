//! The files of a minikv project, in memory.

use super::markers::{self, Tasks};
use super::{Outcome, at, root};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

/// What belongs to a project. Build output and the data of servers do not.
const PARTS: [&str; 7] = [
    ".gitignore",
    "Cargo.lock",
    "Cargo.toml",
    "build.rs",
    "proto",
    "src",
    "tests",
];

#[derive(Clone, Default)]
pub(super) struct Project {
    /// The contents by their path within the project.
    pub(super) files: BTreeMap<PathBuf, String>,
}

impl Project {
    /// Reads the solution with its markers.
    pub(super) fn read() -> Outcome<Self> {
        let folder = root().join("docs/tutorial/minikv");
        let mut project = Self::default();
        let mut pending = Vec::from(PARTS.map(PathBuf::from));
        while let Some(name) = pending.pop() {
            let path = folder.join(&name);
            if !path.is_dir() {
                project
                    .files
                    .insert(name, fs::read_to_string(&path).map_err(at(&path))?);
                continue;
            }
            for entry in fs::read_dir(&path).map_err(at(&path))? {
                let entry = entry.map_err(at(&path))?;
                // An editor's backup file would give the solution away.
                let is_source = entry
                    .path()
                    .extension()
                    .is_some_and(|kind| kind == "rs" || kind == "proto");
                if is_source || entry.path().is_dir() {
                    pending.push(name.join(entry.file_name()));
                }
            }
        }
        Ok(project)
    }

    pub(super) fn render(&self, step: usize, tasks: Tasks) -> Outcome<Self> {
        let mut project = Self::default();
        for (name, source) in &self.files {
            let rendered = markers::render(source, step, tasks)
                .map_err(|error| format!("{}: {error}", name.display()))?;
            if let Some(text) = rendered {
                project.files.insert(name.clone(), text);
            }
        }
        Ok(project)
    }

    /// Writes the project into a new or empty directory. It never replaces a file.
    pub(super) fn create(&self, folder: &Path) -> Outcome {
        if folder.as_os_str().is_empty() || folder.is_file() {
            return Err(format!("`{}` is not a directory", folder.display()));
        }
        fs::create_dir_all(folder).map_err(at(folder))?;
        if fs::read_dir(folder).map_err(at(folder))?.next().is_some() {
            let folder = folder.display();
            return Err(format!(
                "{folder} is not empty, so nothing was written; choose a new directory"
            ));
        }
        for (name, text) in &self.files {
            let path = folder.join(name);
            fs::create_dir_all(path.with_file_name("")).map_err(at(&path))?;
            let mut file = File::create_new(&path).map_err(at(&path))?;
            file.write_all(text.as_bytes()).map_err(at(&path))?;
        }
        Ok(())
    }

    /// Turns a directory that holds `old` into this project. Equal files keep their times, so that
    /// Cargo rebuilds no more than it must.
    pub(super) fn replace(&self, old: &Self, folder: &Path) -> Outcome {
        for name in old
            .files
            .keys()
            .filter(|name| !self.files.contains_key(*name))
        {
            fs::remove_file(folder.join(name)).map_err(at(name))?;
        }
        for (name, text) in &self.files {
            if old.files.get(name) != Some(text) {
                let path = folder.join(name);
                fs::create_dir_all(path.with_file_name("")).map_err(at(&path))?;
                fs::write(&path, text).map_err(at(&path))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::LAST_STEP;
    use super::*;

    #[test]
    fn a_learners_work_is_never_overwritten() -> Result<(), Box<dyn std::error::Error>> {
        let temporary = tempfile::tempdir()?;
        let folder = temporary.path().join("my work/step 1");
        let project = Project::read()?.render(1, Tasks::Blank)?;
        project.create(&folder)?;
        let file = folder.join("src/map.rs");
        fs::write(&file, "mine")?;
        assert!(
            project
                .create(&folder)
                .is_err_and(|error| error.contains("is not empty"))
        );
        assert!(
            project
                .create(&file)
                .is_err_and(|error| error.contains("is not a directory"))
        );
        assert_eq!(fs::read_to_string(&file)?, "mine");
        Ok(())
    }

    /// A learner copies these files from step to step, so nothing else in them may change.
    #[test]
    fn a_file_with_tasks_belongs_to_one_step() -> Outcome {
        for (name, source) in Project::read()?.files {
            for step in
                (1..=LAST_STEP).filter(|step| markers::task_numbers(&source, *step).count() > 0)
            {
                assert!(!source.contains("// STEP"), "{name:?}");
                if step > 1 {
                    assert_eq!(
                        markers::render(&source, step - 1, Tasks::Blank)?,
                        None,
                        "{name:?}"
                    );
                }
            }
        }
        Ok(())
    }
}
