//! `scripts/claim-build.sh`: checkouts share the dependencies of a build directory, and nothing
//! else.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

const SCRIPT: &str = "scripts/claim-build.sh";

fn checkout() -> TempDir {
    let clone = tempfile::tempdir().expect("a temporary folder");
    fs::create_dir(clone.path().join("scripts")).expect("a folder");
    let ours = Path::new(env!("CARGO_MANIFEST_DIR")).join(SCRIPT);
    fs::copy(ours, clone.path().join(SCRIPT)).expect("the script");
    clone
}

fn run(clone: &TempDir, target: &Path) {
    let status = Command::new("bash")
        .arg(clone.path().join(SCRIPT))
        .env("CARGO_TARGET_DIR", target)
        .status()
        .expect("bash runs");
    assert!(status.success());
}

#[test]
fn only_our_crates_are_built_again_and_only_for_another_checkout() {
    let target = tempfile::tempdir().expect("a temporary folder");
    let built = ["enfilade-query", "chaos", "librocksdb-sys"]
        .map(|name| target.path().join("release/build").join(name).join("0"));
    for folder in &built {
        fs::create_dir_all(folder).expect("a folder");
    }
    let (first, second) = (checkout(), checkout());
    for (clone, is_kept) in [(&first, true), (&first, true), (&second, false)] {
        run(clone, target.path());
        let kept = built.each_ref().map(|folder| folder.exists());
        assert_eq!(kept, [is_kept, is_kept, true]);
    }
}

#[test]
fn a_build_folder_that_does_not_exist_yet_is_made() {
    let parent = tempfile::tempdir().expect("a temporary folder");
    let target = parent.path().join("cache/target");
    run(&checkout(), &target);
    assert!(target.join("checkout.stamp").exists());
}
