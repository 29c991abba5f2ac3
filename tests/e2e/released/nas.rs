//! The NAS volume of a release: its backing folder, and its bucket.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use enfilade_meta::testing::{eventually, require};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;

use super::archive::Archive;
use super::contents::md5;
use crate::cluster::{PATIENCE, program, run, signal};
use crate::refused;

/// Nothing is uploaded or expired by its age, however old the archive is.
const POLICY: [&str; 4] = ["--idle", "36500d", "--keep-deleted", "36500d"];

/// A mount point. Dropping it unmounts whatever is there.
struct MountPoint(String);

impl MountPoint {
    fn create(path: String) -> Self {
        std::fs::create_dir(&path).unwrap();
        Self(path)
    }

    /// Mounts the disk of the release's file server.
    fn of_image(archive: &Archive) -> Self {
        let image = Self::create(archive.path("image"));
        let mut mount = std::process::Command::new("mount");
        mount.args(["-o", "loop", &archive.path("nas.ext4"), &image.0]);
        assert!(mount.status().unwrap().success());
        image
    }
}

impl Drop for MountPoint {
    fn drop(&mut self) {
        let mut unmount = std::process::Command::new("umount");
        let _ = unmount.args(["-q", "-l", &self.0]).output();
    }
}

/// A running `nas mount`.
struct Volume {
    daemon: Child,
    mount: MountPoint,
}

impl Volume {
    async fn mount(backing: &str, image: &MountPoint) -> Self {
        // The daemon makes it immutable, which is harmless in the image.
        let mount = MountPoint::create(format!("{}/mount", image.0));
        let mut command = program(&["nas", "mount", backing, &mount.0]);
        let mut daemon = command.args(POLICY).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(daemon.stdout.take().unwrap()).lines();
        let line = tokio::time::timeout(PATIENCE, lines.next_line()).await;
        let line = line.unwrap().unwrap().unwrap_or_default();
        assert!(line.contains("is mounted"), "{line}");
        Self { daemon, mount }
    }

    fn path(&self, name: &str) -> PathBuf {
        Path::new(&self.mount.0).join(name)
    }

    /// Runs a `nas` command on a path, and returns its counts of files.
    async fn run(&self, command: &[&str], name: &str) -> Value {
        let path = self.path(name);
        let arguments = [&["nas"], command, &[path.to_str().unwrap(), "--json"]].concat();
        let output = run(&arguments).await;
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice::<Value>(&output.stdout).unwrap()["files"].take()
    }

    /// Checks that the volume has exactly these files and `others`, as they were written.
    fn verify(&self, files: &BTreeMap<String, String>, others: &[&str]) {
        let mut found = BTreeSet::new();
        for folder in ["", "é folder"] {
            let entries = std::fs::read_dir(self.path(folder)).unwrap();
            found.extend(entries.map(|entry| entry.unwrap().path()));
        }
        let names = files.keys().map(String::as_str).chain(["link", "é folder"]);
        let names = names.chain(others.iter().copied());
        assert_eq!(found, names.map(|name| self.path(name)).collect());
        let target = self.path("link").read_link().unwrap();
        assert_eq!(target, Path::new("é folder/stub"));

        for (name, expected) in files {
            let path = self.path(name);
            assert_eq!(md5(&std::fs::read(&path).unwrap()), *expected, "{name}");
            let meta = path.metadata().unwrap();
            let rights = (meta.uid(), meta.gid(), meta.mode() & 0o7777);
            assert_eq!(rights, (1234, 5678, 0o640), "{name}");
            assert_eq!(meta.mtime(), 1_234_567_890, "{name}");
            let mut value = [0; 16];
            let len = rustix::fs::getxattr(&path, "user.show", &mut value[..]).unwrap();
            assert_eq!(&value[..len], b"north", "{name}");
        }
    }

    async fn stop(mut self) {
        signal("-TERM", &[self.daemon.id().unwrap()]).await;
        let status = tokio::time::timeout(PATIENCE, self.daemon.wait()).await;
        assert!(status.unwrap().unwrap().success());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_nas_volume_of_version_4_mounts_with_all_its_files_and_their_states() {
    if !require("loop") || !require("fuse") {
        return;
    }
    let (archive, mut cluster) = Archive::start(4).await;
    let image = MountPoint::of_image(&archive);
    let backing = archive.path("image/volume");
    let attached = cluster.admin(&["nas", "list", "nas"]).await.unwrap();
    // The cluster has new addresses. Everything else about the volume must stay.
    let init = ["nas", "init", "nas", "--backing", &backing];
    let renewed = cluster.admin(&init).await.unwrap();
    for field in ["volume", "epoch", "user"] {
        assert_eq!(renewed[field], attached[0][field], "{field}");
    }

    let volume = Volume::mount(&backing, &image).await;
    for (name, state) in [
        ("é folder/stub", "migrated"),
        ("line\nbreak", "migrated"),
        ("on a tier", "migrated"),
        ("renamed", "migrated"),
        ("premigrated", "premigrated"),
        ("pinned", "pinned"),
        ("changed", "resident"),
        ("never uploaded", "resident"),
    ] {
        let counts = volume.run(&["status"], name).await;
        assert_eq!(counts[state]["files"], 1, "{name}: {counts}");
    }
    let files = &archive.manifest.nas.files;
    volume.verify(files, &[]);

    cluster.admin(&["upgrade", "finish"]).await.unwrap();
    // This lists the bucket. Without its ledger, the volume would bring `dismissed` back.
    volume.run(&["sync"], "").await;
    let checked = volume.run(&["check", "--deep"], "").await;
    assert_eq!(checked["verified"]["files"], files.len());
    volume.run(&["recall"], "").await;
    volume.verify(files, &[]);
    volume.stop().await;
    drop(image);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_bucket_of_a_nas_volume_of_version_4_alone_restores_its_files() {
    if !require("loop") || !require("fuse") {
        return;
    }
    let (archive, mut cluster) = Archive::start(4).await;
    let mut versions = archive.manifest.versions.iter();
    let stub = versions.find(|it| it.key == "é folder/stub").unwrap();
    let client = cluster.client();
    let delete = client.delete_object().bucket("nas").key(&stub.key);
    let refusal = refused(delete.version_id(&stub.id).send().await);
    assert_eq!(refusal.0, 403, "the bucket is still attached");

    let image = MountPoint::of_image(&archive);
    let backing = archive.path("image/restored");
    let restore = ["nas", "restore", "nas", "--backing", &backing, "--force"];
    cluster.admin(&restore).await.unwrap();
    let volume = Volume::mount(&backing, &image).await;
    eventually(|| async { volume.path("dismissed").exists() }).await;
    volume.verify(&archive.manifest.nas.catalogued, &["dismissed"]);
    volume.run(&["check", "--deep"], "").await;
    volume.stop().await;
    drop(image);
    cluster.stop().await;
}
