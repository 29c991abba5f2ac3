//! Tiering rules, pins and watermarks, through the command line and S3.

use aws_sdk_s3::Client;
use aws_sdk_s3::error::ProvideErrorMetadata as _;
use aws_sdk_s3::types::{BucketVersioningStatus, RestoreRequest, VersioningConfiguration};
use enfilade_meta::testing::{eventually, until};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::Findings as _;
use crate::cluster::{Cluster, bytes};
use crate::{answer, refused};

const BUCKET: &str = "ruled";
const SMALL: usize = 200_000;
const MIB: usize = 1 << 20;

/// Six drives of 64 MiB, which hold 256 MiB of objects at 4+2.
const TINY: [&str; 4] = ["--drives", "1", "--drive-capacity", "64MiB"];
const TINY_CAPACITY_MIB: u64 = 256;

/// A cluster with one bucket and folder tiers.
struct Site {
    cluster: Cluster,
    client: Client,
    tiers: TempDir,
}

impl Site {
    async fn start(flags: &[&str], tiers: &[&str]) -> Self {
        let cluster = Cluster::start(flags).await;
        let site = Self {
            client: cluster.client(),
            cluster,
            tiers: tempfile::tempdir().unwrap(),
        };
        for name in tiers {
            let folder = site.tiers.path().join(name);
            std::fs::create_dir(&folder).unwrap();
            let add = ["tier", "add", name, folder.to_str().unwrap()];
            site.cluster.admin(&add).await.unwrap();
        }
        eventually(|| site.client.create_bucket().bucket(BUCKET).send()).await;
        site
    }

    async fn attempt(&self, command: &str) -> Result<Value, String> {
        let words: Vec<&str> = command.split(' ').collect();
        self.cluster.admin(&words).await
    }

    async fn run(&self, command: &str) -> Value {
        let output = self.attempt(command).await;
        output.unwrap_or_else(|error| panic!("{command}: {error}"))
    }

    /// The objects and bytes that a command's job reports.
    async fn counts(&self, command: &str) -> (u64, usize) {
        let job = self.run(command).await;
        let count = |name: &str| job[name].as_u64().unwrap();
        (count("objects"), count("bytes").try_into().unwrap())
    }

    async fn put(&self, key: &str, body: Vec<u8>) -> Option<String> {
        let put = || self.client.put_object().bucket(BUCKET).key(key);
        let written = eventually(|| put().body(body.clone().into()).send()).await;
        written.version_id
    }

    async fn check(&self, key: &str, expected: &[u8]) {
        let object = self.client.get_object().bucket(BUCKET).key(key).send();
        let body = object.await.unwrap().body.collect().await.unwrap();
        assert!(body.to_vec() == expected, "{key} has changed");
    }

    async fn locate(&self, key: &str) -> Value {
        self.run(&format!("object where {BUCKET}/{key}")).await
    }

    async fn state(&self, key: &str) -> Value {
        self.locate(key).await["state"].clone()
    }

    /// The places with a complete copy, sorted.
    async fn places(&self, key: &str) -> Vec<String> {
        let found = self.locate(key).await;
        let copies = found["copies"].as_array().unwrap().iter();
        let complete = copies.filter(|one| one["state"] == "stored" || one["state"] == "verified");
        let mut places: Vec<_> = complete
            .map(|one| one["place"].as_str().unwrap().to_owned())
            .collect();
        places.sort();
        places
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn required_copies_are_made_for_old_and_new_versions_and_never_dropped() {
    let site = Site::start(&[], &["AWS", "SITE2"]).await;
    let enabled = VersioningConfiguration::builder().status(BucketVersioningStatus::Enabled);
    let versioning = site.client.put_bucket_versioning().bucket(BUCKET);
    let versioning = versioning.versioning_configuration(enabled.build());
    versioning.send().await.unwrap();
    let old = site.put("safe/a", bytes(1, SMALL)).await.unwrap();
    site.put("safe/a", bytes(2, 10)).await;
    site.put("other", bytes(3, SMALL)).await;

    let rule = "tier rule set ruled/safe/ --copies local,AWS,SITE2";
    assert_eq!(
        site.counts(&format!("{rule} --dry-run")).await,
        (2, SMALL + 10)
    );
    assert_eq!(site.run("tier rule list").await["rules"], json!([]));
    assert_eq!(site.places("safe/a").await, ["local"]);
    assert_eq!(
        site.counts(&format!("{rule} --wait")).await,
        (2, SMALL + 10)
    );
    let all = ["AWS", "SITE2", "local"];
    assert_eq!(
        site.places(&format!("safe/a --version-id {old}")).await,
        all
    );
    assert_eq!(site.state("other").await, "resident");
    let manifest = site.locate("safe/a").await["copies"][1]["location"].clone();
    let manifest = manifest.as_str().unwrap().trim_start_matches("file://");
    assert!(std::path::Path::new(manifest).is_file(), "{manifest}");

    // The next scan is an hour away, so the queue makes these copies, once the tier is back.
    let (folder, away) = (site.tiers.path().join("SITE2"), site.tiers.path().join("x"));
    std::fs::rename(&folder, &away).unwrap();
    site.put("safe/b", bytes(4, SMALL)).await;
    let missing = site.locate("safe/b").await["missing"].clone();
    assert!(missing.as_array().unwrap().contains(&json!("SITE2")));
    std::fs::rename(&away, &folder).unwrap();
    eventually(|| async { site.places("safe/b").await == all }).await;

    site.run("tier migrate ruled --to AWS --wait").await;
    assert_eq!(site.places("other").await, ["AWS"]);
    site.run("tier recall ruled --drop-remote --wait").await;
    assert_eq!(site.places("other").await, ["local"]);
    assert_eq!(site.places("safe/b").await, all);
    site.check("safe/b", &bytes(4, SMALL)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_migrates_by_age_and_idleness_and_returns_when_read_pinned_or_restored() {
    let site = Site::start(&[], &["COLD"]).await;
    let body = bytes(1, SMALL);
    for key in ["aged/a", "aged/kept/a", "idle/a", "young/a"] {
        site.put(key, body.clone()).await;
    }
    site.put("aged/tiny", bytes(2, 10)).await;
    site.run("settings set --lifecycle-day 1s").await;
    site.run("tier pin ruled/aged/kept/").await;
    // The bucket's rule comes last, or a pass could apply it to the two prefixes.
    site.run("tier rule set ruled/young/ --after 9999d").await;
    site.run("tier rule set ruled/idle/ --idle 2d").await;
    site.run("tier rule set ruled --after 2d --min-size 1KiB")
        .await;
    eventually(|| async { site.state("aged/a").await == "migrated" }).await;
    eventually(|| async { site.state("idle/a").await == "migrated" }).await;
    for key in ["aged/kept/a", "aged/tiny", "young/a"] {
        assert_eq!(site.state(key).await, "resident", "{key}");
    }

    site.run("tier rule set ruled/idle/ --idle 9999d --recall-on-read")
        .await;
    site.check("aged/a", &body).await;
    eventually(|| async {
        site.check("idle/a", &body).await;
        site.state("idle/a").await == "premigrated"
    })
    .await;
    assert!(site.locate("idle/a").await["accessed"].is_string());
    assert_eq!(site.state("aged/a").await, "migrated");

    let restore = site.client.restore_object().bucket(BUCKET).key("aged/a");
    let days = RestoreRequest::builder().days(1).build();
    restore.restore_request(days).send().await.unwrap();
    eventually(|| async { site.state("aged/a").await == "migrated" }).await;

    assert_eq!(
        site.counts("tier pin ruled/aged/ --dry-run").await,
        (1, SMALL)
    );
    assert_eq!(site.counts("tier pin ruled/aged/ --wait").await, (1, SMALL));
    assert_eq!(site.places("aged/a").await, ["COLD", "local"]);
    site.check("aged/a", &body).await;
    site.run("tier unpin ruled/aged/").await;
    eventually(|| async { site.state("aged/a").await == "migrated" }).await;
    assert_eq!(site.state("aged/kept/a").await, "resident");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_rules_are_refused_and_a_tier_in_use_stays() {
    let site = Site::start(&[], &["AWS", "SITE2"]).await;
    for (command, cause) in [
        ("tier rule set absent --copies AWS", "does not exist"),
        (
            "tier rule set ruled --copies GONE",
            "\"GONE\" does not exist",
        ),
        ("tier rule set ruled", "no effect"),
        ("tier rule set ruled --after 30d", "add --to"),
        ("tier rule set ruled --after 30 --to AWS", "not a duration"),
        (
            "tier rule set ruled --copies local,AWS --idle 1d",
            "cannot migrate",
        ),
        ("tier rule remove ruled/x", "has no rule"),
        ("tier rule list absent", "does not exist"),
        ("tier unpin ruled", "has no pin"),
        ("tier watermarks --high 70 --low 70", "must be below"),
        ("tier watermarks --high 95 --low 70", "writes stop at 90"),
        ("object where ruled", "BUCKET/KEY"),
        ("object where ruled/absent", "does not exist"),
        ("object where ruled/a --version-id x!", "invalid version id"),
    ] {
        let error = site.attempt(command).await.unwrap_err();
        assert!(error.contains(cause), "{command}: {error}");
    }
    let nothing = json!({"rules": [], "pins": []});
    assert_eq!(site.run("tier rule list").await, nothing);
    assert_eq!(site.run("tier watermarks").await["state"], "off");

    site.run("tier rule set ruled --copies AWS").await;
    site.run("tier watermarks --high 80 --low 70 --to SITE2")
        .await;
    for (tier, user) in [("AWS", "tiering rule"), ("SITE2", "watermarks")] {
        let error = site.attempt(&format!("tier remove {tier}")).await;
        assert!(error.as_ref().unwrap_err().contains(user), "{error:?}");
    }
    site.run("tier rule remove ruled").await;
    assert_eq!(site.run("tier rule list").await, nothing);
    assert_eq!(site.run("tier watermarks --off").await["state"], "off");
}

/// Mostly waits: a new cluster frees no space during its first minute (PROTOCOLS 20).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_written_past_its_capacity_spills_its_coldest_data_and_stays_writable() {
    let site = Site::start(&TINY, &["COLD"]).await;
    let key = |number: u64| format!("data/{number}");
    site.run("tier pin ruled/pinned").await;
    site.put("pinned", bytes(0, MIB)).await;
    for number in 1..=20 {
        site.put(&key(number), bytes(number, MIB)).await;
    }
    let preview = "tier watermarks --high 5 --low 3 --to COLD --dry-run";
    eventually(|| async { site.counts(preview).await == (14, 14 * MIB) }).await;
    assert_eq!(site.state(&key(1)).await, "resident");
    site.run("tier watermarks --high 50 --low 30 --to COLD")
        .await;

    // The writer never pauses, and like any SDK it repeats a request only after a 503.
    let last = TINY_CAPACITY_MIB * 5 / 4;
    for number in 21..=last {
        let put = || site.client.put_object().bucket(BUCKET).key(key(number));
        until("space is freed", async || {
            let sent = put().body(bytes(number, MIB).into()).send().await;
            sent.inspect_err(|error| assert_eq!(error.code(), Some("SlowDown"), "{error:?}"))
        })
        .await;
    }
    assert_eq!(site.state(&key(1)).await, "migrated");
    // The low watermark leaves room for 76 MiB, so the newest objects have no reason to spill.
    assert_eq!(site.state(&key(last - 60)).await, "resident");
    assert_eq!(site.state("pinned").await, "resident");
    for number in 1..=last {
        site.check(&key(number), &bytes(number, MIB)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_cluster_with_nothing_to_spill_says_so() {
    let site = Site::start(&TINY, &["COLD"]).await;
    site.run("tier pin ruled").await;
    site.run("tier watermarks --high 50 --low 30 --to COLD")
        .await;
    site.put("0", bytes(0, MIB)).await;
    let mut number = 0;
    let refusal = loop {
        number += 1;
        assert!(number <= TINY_CAPACITY_MIB, "the drives never fill");
        let put = site.client.put_object().bucket(BUCKET);
        let put = put.key(number.to_string()).body(bytes(number, MIB).into());
        match put.send().await {
            Ok(_) => {}
            failure => break refused(failure),
        }
    };
    assert_eq!(refusal, answer(507, "InsufficientStorage"));
    assert_eq!(site.run("tier watermarks").await["state"], "blocked");
    let warnings = site.cluster.status().await.warnings().to_string();
    assert!(warnings.contains("high watermark"), "{warnings}");
    assert_eq!(site.state("0").await, "resident");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_moves_objects_to_a_storage_class_and_a_read_brings_them_back() {
    let site = Site::start(&["--drives", "1"], &[]).await;
    site.run("class add SLOW --profile 3+2").await;
    site.put("key", bytes(1, SMALL)).await;
    for (flags, cause) in [
        ("--to GONE --idle 1d", "does not exist"),
        ("--to STANDARD --idle 1d", "own class"),
        ("--to SLOW", "needs --after or --idle"),
        ("--to SLOW --spill", "only a tier"),
    ] {
        let error = site.attempt(&format!("tier rule set ruled {flags}")).await;
        assert!(error.as_ref().unwrap_err().contains(cause), "{error:?}");
    }
    let has_profile = async |profile| {
        let found = site.locate("key").await;
        let location = found["copies"][0]["location"].as_str().unwrap();
        location.starts_with(profile)
    };
    let rule = "tier rule set ruled --to SLOW";
    let dry_run = format!("{rule} --after 0d --dry-run");
    assert_eq!(site.counts(&dry_run).await, (1, SMALL));
    assert!(has_profile("4+2").await);
    let wait = format!("{rule} --after 0d --wait");
    assert_eq!(site.counts(&wait).await, (1, SMALL));
    assert!(has_profile("3+2").await);
    let error = site.attempt("class remove SLOW").await.unwrap_err();
    assert!(error.contains("tiering rule"), "{error}");

    let set = site
        .run(&format!("{rule} --idle 1d --recall-on-read"))
        .await;
    assert_eq!(set["rules"][0]["to"], "SLOW");
    eventually(|| async {
        site.check("key", &bytes(1, SMALL)).await;
        has_profile("4+2").await
    })
    .await;
}
