//! Small file systems that a test can fill up or freeze.
//!
//! A test mounts them in the cluster's directory before the servers start. [`crate::Cluster`] owns
//! them, and thaws and unmounts them after killing the servers. Mounting requires root; see
//! [`Disk::may_mount`].

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A mounted file system.
#[derive(Debug)]
pub struct Disk {
    mount_point: PathBuf,
}

fn run(program: &str, args: &[&str]) {
    let output = Command::new(program).args(args).output();
    let output = output.unwrap_or_else(|error| panic!("{program}: {error}"));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {args:?}: {errors}");
}

fn text(path: &Path) -> &str {
    path.to_str().expect("invariant: test paths are UTF-8")
}

fn create_mount_point(mount_point: &Path) {
    assert!(
        Disk::may_mount(),
        "this test mounts a file system: run it as root, or leave it out with `make test-ecosystem SKIP=a_disk_that`"
    );
    fs::create_dir_all(mount_point).expect("a folder");
}

impl Disk {
    /// Returns whether this process is allowed to mount file systems.
    pub fn may_mount() -> bool {
        rustix::process::geteuid().is_root()
    }

    /// Mounts a tmpfs.
    pub fn in_memory(mount_point: PathBuf, mebibytes: u64) -> Self {
        create_mount_point(&mount_point);
        let size = format!("size={mebibytes}m");
        run(
            "mount",
            &["-t", "tmpfs", "-o", &size, "tmpfs", text(&mount_point)],
        );
        Self { mount_point }
    }

    /// Mounts an ext4 image on a loop device. Unlike a tmpfs, it can be frozen.
    pub fn in_file(mount_point: PathBuf, mebibytes: u64) -> Self {
        Self::formatted("mkfs.ext4", mount_point, mebibytes)
    }

    /// Mounts an ext3 image, which does not support `fallocate`.
    pub fn without_fallocate(mount_point: PathBuf, mebibytes: u64) -> Self {
        Self::formatted("mkfs.ext3", mount_point, mebibytes)
    }

    fn formatted(mkfs: &str, mount_point: PathBuf, mebibytes: u64) -> Self {
        create_mount_point(&mount_point);
        let image = mount_point.with_extension("image");
        let file = File::create(&image).expect("a file");
        file.set_len(mebibytes << 20).expect("space for the disk");
        run(mkfs, &["-q", text(&image)]);
        run("mount", &["-o", "loop", text(&image), text(&mount_point)]);
        // The loop device keeps the image until it is unmounted.
        fs::remove_file(&image).expect("the image");
        Self { mount_point }
    }

    fn filler(&self) -> PathBuf {
        self.mount_point.join("filler")
    }

    /// Fills the disk until `left_mebibytes` remain free.
    pub fn fill(&self, left_mebibytes: u64) {
        let file = File::create(self.filler()).expect("a file");
        self.extend(&file, left_mebibytes << 20)
            .expect("space for the filler");
    }

    /// Grows `file` until `left` bytes remain free.
    fn extend(&self, file: &File, left: u64) -> Result<(), rustix::io::Errno> {
        let space = rustix::fs::statvfs(&self.mount_point).expect("a file system");
        let size = (space.f_bavail * space.f_frsize).saturating_sub(left);
        let end = file.metadata().expect("a file").len();
        rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), end, size)
    }

    /// Fills the disk completely despite concurrent writers. The last 300 MiB disappear almost at
    /// once.
    pub fn fill_up(&self) {
        self.fill(300);
        let mut file = File::options()
            .append(true)
            .open(self.filler())
            .expect("a file");
        // Concurrent writes can make this fail. The loops below use up the remaining space.
        let _ = self.extend(&file, 8 << 20);
        let zeros = vec![0; 1 << 16];
        while file.write_all(&zeros).is_ok() {}
        while file.write_all(&[0]).is_ok() {}
    }

    /// Frees the space that filling used.
    pub fn empty(&self) {
        fs::remove_file(self.filler()).expect("it was filled");
    }

    /// Blocks all writes until the disk is thawed.
    pub fn freeze(&self) {
        run("fsfreeze", &["--freeze", text(&self.mount_point)]);
    }

    pub(crate) fn thaw_if_frozen(&self) {
        // The command fails harmlessly if the disk is not frozen.
        let thaw = ["--unfreeze", text(&self.mount_point)];
        let _ = Command::new("fsfreeze").args(thaw).output();
    }

    /// Unblocks writes, and panics if the disk is not frozen.
    pub fn thaw(&self) {
        run("fsfreeze", &["--unfreeze", text(&self.mount_point)]);
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.thaw_if_frozen();
        let unmounted = Command::new("umount")
            .args(["--lazy", text(&self.mount_point)])
            .status();
        if !unmounted.is_ok_and(|status| status.success()) {
            eprintln!("{} stays mounted", self.mount_point.display());
        }
    }
}
