//! Writes the generated monitoring files into the repository.

use std::process::ExitCode;
use yadkv_monitoring::{Error, files, root};

fn main() -> ExitCode {
    match write() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cannot generate the monitoring files: {error}");
            ExitCode::FAILURE
        }
    }
}

fn write() -> Result<(), Error> {
    for file in files()? {
        let path = root().join(&file.path);
        let with_path = |error: std::io::Error| {
            std::io::Error::new(error.kind(), format!("{}: {error}", path.display()))
        };
        if let Some(folder) = path.parent() {
            std::fs::create_dir_all(folder).map_err(with_path)?;
        }
        std::fs::write(&path, file.text).map_err(with_path)?;
        eprintln!("{}", file.path);
    }
    Ok(())
}
