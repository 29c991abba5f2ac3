//! `enfilade support-bundle`: one JSON file with the state and the history of a cluster.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use enfilade_admin::local::host_name;
use enfilade_meta::env::Env;
use futures::future::join_all;
use serde_json::{Map, Value, json};

use super::events::time;
use crate::AdminArgs;
use crate::commands::{client, print};
use crate::render::printable;

/// The sections that come from the admin API, with their routes. None returns a secret.
const SECTIONS: [(&str, &str); 7] = [
    ("status", "status"),
    ("drives", "drives"),
    ("doctor", "doctor"),
    ("events", "events?limit=10000"),
    ("moves", "moves"),
    ("settings", "settings"),
    ("upgrade", "upgrade"),
];

/// The fields of log lines that are kept. Any other may quote a key or a request.
const FIELDS: [&str; 6] = ["drive", "enclosure", "volume", "group", "epoch", "intent"];

/// The modules whose log lines are kept whole, because they handle only drives.
const DRIVE_TARGETS: [&str; 3] = [
    "enfilade::deploy::watch:",
    "enfilade::role::drives:",
    "enfilade_storage_node::agent::drives:",
];

/// Words that select the kernel's messages about drives.
const KERNEL_WORDS: [&str; 5] = [
    "nvme",
    "pciehp",
    "XFS (",
    "I/O error",
    "blocked for more than",
];

/// Flags of `support-bundle`.
#[derive(Debug, Clone, Args)]
pub struct SupportArgs {
    /// File to write, which must not exist [default: enfilade-support-TIME.json].
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Runs `enfilade support-bundle`. A broken cluster is its purpose, so a section that cannot be
/// fetched has its error in its place.
pub(crate) async fn run(args: &SupportArgs) -> Result<()> {
    let (client, now) = (client(&args.admin)?, time(Env::real().clock.wall_ms()));
    let default = || format!("enfilade-support-{}.json", now.replace(':', "")).into();
    let path = args.file.clone().unwrap_or_else(default);
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path);
    let failed = || {
        format!(
            "cannot write the bundle to {}; name a new file",
            path.display()
        )
    };
    let mut file = file.with_context(failed)?;
    let fetched = join_all(SECTIONS.map(|(_, route)| client.get::<Value>(route))).await;
    let names = SECTIONS.map(|(name, _)| name).into_iter();
    let metrics = client.metrics().await.map(|text| {
        json!(Vec::from_iter(
            text.lines().filter(|line| !line.starts_with('#'))
        ))
    });
    let (mut bundle, mut missing, mut cause) = (Map::new(), Vec::new(), None);
    for (name, result) in names.zip(fetched).chain([("metrics", metrics)]) {
        let section = result.unwrap_or_else(|error| {
            missing.push(name);
            let error = format!("{error:#}");
            cause.get_or_insert_with(|| printable(&error));
            json!({"error": error})
        });
        bundle.insert(name.to_owned(), section);
    }
    bundle.get_mut("status").map(redact_status);
    let units = journal(&["--unit=enfilade", "--unit=enfilade-drives", "--output=cat"]);
    let kernel = journal(&["--dmesg", "--output=short-iso"]);
    let is_relevant = |line: &&str| KERNEL_WORDS.iter().any(|word| line.contains(word));
    let host = json!({
        "name": host_name(),
        "time": now,
        "log": Vec::from_iter(units.lines().filter_map(redact_line)),
        "kernel_log": Vec::from_iter(kernel.lines().filter(is_relevant)),
    });
    bundle.insert("host".to_owned(), host);
    file.write_all(&serde_json::to_vec_pretty(&bundle)?)
        .with_context(failed)?;
    let name = path.to_string_lossy();
    print(
        &args.admin,
        &json!({"file": name, "missing": missing}),
        || {
            let warning = cause.as_ref().map_or_default(|cause| {
                format!(
                    "warning: these sections have only an error: {}: {cause}\n",
                    missing.join(", ")
                )
            });
            format!("{warning}wrote {}\n", printable(&name))
        },
    )?;
    ensure!(
        missing.len() <= SECTIONS.len(),
        "the bundle has only this host's logs, because the cluster did not respond; check --admin"
    );
    Ok(())
}

/// The end of this host's journal; empty without systemd or the permission.
fn journal(flags: &[&str]) -> String {
    let mut command = Command::new("journalctl");
    let output = command
        .args(flags)
        .args(["--lines=20000", "--quiet"])
        .output();
    output
        .map(|it| String::from_utf8_lossy(&it.stdout).into_owned())
        .unwrap_or_default()
}

/// Removes what quotes keys: the ranges of partitions, and the details of findings.
fn redact_status(status: &mut Value) {
    let groups = status.get_mut("groups").and_then(Value::as_array_mut);
    for group in groups
        .into_iter()
        .flatten()
        .filter_map(Value::as_object_mut)
    {
        group.remove("range");
    }
    enfilade_admin::model::health::remove_details(status);
}

/// The time, level, target and message of a log line, and its identifiers. The message ends at the
/// first colon or field, because the values follow there.
fn redact_line(line: &str) -> Option<String> {
    let mut words = line.split_whitespace();
    let [time, level, target] = [words.next()?, words.next()?, words.next()?];
    let is_own = target.starts_with("enfilade") && target.ends_with(':');
    humantime::parse_rfc3339(time).ok().filter(|_| is_own)?;
    // Such a line says why a drive is out of service.
    if DRIVE_TARGETS.contains(&target) {
        return Some(line.to_owned());
    }
    let mut kept = vec![time, level, target];
    for word in words.clone().take_while(|word| !word.contains('=')) {
        kept.push(word);
        if word.ends_with(':') {
            break;
        }
    }
    // Whatever follows a quoted value may be part of it.
    let fields = words.skip_while(|word| !word.contains('='));
    kept.extend(fields.take_while(|word| {
        let (name, value) = word.split_once('=').unwrap_or_default();
        FIELDS.contains(&name) && value.chars().all(|it| it.is_ascii_hexdigit())
    }));
    Some(kept.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_objects_leave_the_log_and_the_status() {
        let head = "2026-01-02T03:04:05.678901Z WARN enfilade_gateway::jobs:";
        for (rest, kept) in [
            (
                "failed to copy drive=0a key=\"secret volume=7\"",
                "failed to copy drive=0a",
            ),
            ("panic: no row secret", "panic:"),
            ("failed drive=secret", "failed"),
        ] {
            assert_eq!(
                redact_line(&format!("{head} {rest}")),
                Some(format!("{head} {kept}"))
            );
        }
        let line = "2026-01-02T03:04:05Z ERROR enfilade::role::drives: failed reason=\"EIO\"";
        assert_eq!(redact_line(line).as_deref(), Some(line));
        assert_eq!(redact_line("  0: secret in a backtrace"), None);
        let mut status = json!({
            "groups": [{"id": 1, "range": ["a/secret", ""]}],
            "findings": [{"severity": "warning", "problem": "it fails", "detail": ": a/secret"}],
            "warnings": ["it fails: a/secret"],
            "reasons": [],
        });
        redact_status(&mut status);
        assert_eq!(
            status,
            json!({
                "groups": [{"id": 1}],
                "findings": [{"severity": "warning", "problem": "it fails", "detail": null}],
            })
        );
    }
}
