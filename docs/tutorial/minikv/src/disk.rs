//! A node's durable state, as one JSON file that every change replaces.
// FILE OF STEP 2

use crate::api::{decode, encode};
use crate::raft::Durable;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

pub const FILE_NAME: &str = "raft.json";

/// Replaces the file in an existing folder. A crash leaves either the old state or the new one.
pub fn save(folder: &Path, durable: &Durable) -> io::Result<()> {
    // TASK 2.9: write the state to disk
    let draft = folder.join("raft.new");
    let mut file = File::create(&draft)?;
    file.write_all(encode(durable).as_bytes())?;
    // The contents must reach the disk before the name points to them.
    file.sync_all()?;
    fs::rename(draft, folder.join(FILE_NAME))?;
    // A rename changes the folder, which is cached like any file.
    File::open(folder)?.sync_all()
    // END TASK
}

/// Reads the file. A node that has none is new.
pub fn load(folder: &Path) -> io::Result<Durable> {
    let path = folder.join(FILE_NAME);
    if !path.try_exists()? {
        return Ok(Durable::default());
    }
    // To treat a damaged file as empty would break every promise that the node has made.
    decode(&fs::read_to_string(&path)?)
        .map_err(|error| io::Error::other(format!("{} is damaged: {error}", path.display())))
}
