//! Fuzzes the reader of MinIO's identity export, and the translation of its policies.
#![no_main]

use enfilade_iam::minio::{bucket_policy, read_export};
use enfilade_iam::{Policy, PolicyKind};

#[path = "../../../crates/iam/tests/iam/archive.rs"]
mod archive;

fn check(archive: &[u8]) {
    let Ok(export) = read_export(archive, Some("root")) else {
        return;
    };
    let identities = export.identities;
    let keys = identities.users.values().flat_map(|it| it.keys.values());
    let of_keys = keys.filter_map(|key| key.limits.policy.as_ref());
    for text in identities.policies.values().chain(of_keys) {
        Policy::parse(text, PolicyKind::Identity).expect("a translation is valid");
    }
    assert!(!export.not_kept.concat().contains(char::is_control));
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    check(input);
    // Checksums stop most changes of an archive, so each line also becomes one of its files.
    let lines = input.split(|byte| *byte == b'\n');
    let files = archive::FILES.into_iter().zip(lines);
    check(&archive::zip(files, flate2::Compression::none()));
    bucket_policy("b", &String::from_utf8_lossy(input));
});
