//! Puts a verdict into the operator's terms.

use std::fmt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use enfilade_cluster::backup::verdict::{self, Cause, Medium, SavedState};
use enfilade_host::plural::counted;
use enfilade_host::shell;
use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::root::RootView;
use enfilade_placement::PartitionId;

use crate::model::recovery::{Completeness, Loss, Verdict};

/// The losses and the drives that a text lists.
const LISTED_MAX: usize = 10;

/// The arguments of `meta restore` that restore a root state.
pub(crate) fn arguments(root: &SavedState) -> String {
    match root.medium == Medium::Backup && !root.position.is_known {
        true => shell::quote(Path::new(&root.folder)),
        false => "--latest".to_owned(),
    }
}

/// Formats a position in the key space as `BUCKET/KEY`.
pub fn key_name(view: &RootView, row: &RowPrefix) -> String {
    let Some((bucket, key)) = row.parts() else {
        return String::new();
    };
    let named = view.buckets.values().find(|one| one.id == bucket);
    let bucket = named.map_or_else(|| bucket.to_string(), |one| one.name.clone());
    format!("{bucket}/{key}")
}

fn seconds(ms: u64) -> Option<u64> {
    (ms > 0).then_some(ms / 1000)
}

fn loss(loss: &verdict::Loss, view: &RootView) -> Loss {
    let cause = match loss.cause {
        Cause::NoSource => "no source holds these keys, so they are left empty".to_owned(),
        Cause::Later(id) => format!("enclosure {id} holds later changes of group {}", loss.group),
        Cause::BeforeSplit => "only a state from before a split holds these keys".to_owned(),
        Cause::EndsEarly => "its saved changes are missing or cut short".to_owned(),
        Cause::LaterBackup(id) => format!(
            "its saved changes end before a full backup on enclosure {id}; unless a clock was \
             wrong, restore the newest backup that `enfilade meta list` shows there"
        ),
        Cause::TooLate => "this node's clock was behind, so it has changes from after the \
            requested time; restore on another node"
            .to_owned(),
        Cause::Blobs => "the drives hold newer data; `enfilade meta restore status --newer` \
            lists it"
            .to_owned(),
    };
    let is_of_blobs = loss.cause == Cause::Blobs;
    Loss {
        group: loss.group.get(),
        first_key: key_name(view, &loss.range.start),
        end_key: loss.range.end.as_ref().map(|end| key_name(view, end)),
        from_time: seconds(loss.from_ms),
        to_time: seconds(loss.to_ms),
        log_entries: if is_of_blobs { 0 } else { loss.count },
        blobs: if is_of_blobs { loss.count } else { 0 },
        cause,
    }
}

pub(crate) fn verdict(
    verdict: &verdict::Verdict,
    request: verdict::Request,
    view: &RootView,
) -> Verdict {
    let cluster = view.cluster;
    let is_later = |loss: &verdict::Loss| matches!(loss.cause, Cause::Later(_));
    let advice = match &verdict.better {
        Some((id, root)) if !verdict.losses.is_empty() => Some(format!(
            "enclosure {id} holds a newer state: stop the cluster and restore there with {} \
             --replace {cluster}",
            arguments(root)
        )),
        _ if request == verdict::Request::Latest => (verdict.losses.iter().any(is_later)).then(|| {
            "those changes are damaged, or need a newer root state than any source has; a backup \
             tier may hold a copy"
                .to_owned()
        }),
        _ if verdict.losses.iter().any(is_later) => Some(format!(
            "unless those changes are damaged, a restore with --latest --replace {cluster} loads \
             them"
        )),
        _ => Some(format!(
            "writes after the named time or backup are not restored, and objects that were \
             deleted or overwritten since may have lost their data. Before you finish, list those \
             objects with `enfilade meta restore status --gone`, and the data of later writes with \
             `enfilade meta restore status --newer`, which cannot show inline objects, deletes or \
             settings. Until you finish, you can return to the newest state: stop the cluster, \
             and restore with --latest --replace {cluster} on the node with the newest saved \
             changes"
        )),
    };
    Verdict {
        state: match verdict.completeness {
            verdict::Completeness::Complete => Completeness::Complete,
            verdict::Completeness::Incomplete => Completeness::Incomplete,
            verdict::Completeness::Unknown => Completeness::Unknown,
        },
        time: seconds(verdict.holds_ms),
        losses: verdict.losses.iter().map(|one| loss(one, view)).collect(),
        missing_drives: verdict.missing.iter().map(ToString::to_string).collect(),
        pending: Vec::new(),
        nas_buckets: verdict.nas_buckets.clone(),
        unproven_blobs: 0,
        advice,
    }
}

fn utc(seconds: u64) -> impl fmt::Display {
    // The formatter fails beyond the year 9999.
    let time = UNIX_EPOCH + Duration::from_secs(seconds.min(253_402_300_799));
    humantime::format_rfc3339_seconds(time)
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.first_key.as_str(), &self.end_key) {
            _ if self.group == PartitionId::ROOT.get() => write!(f, "buckets and settings")?,
            ("", None) => write!(f, "partition {}, all keys", self.group)?,
            (first, None) => write!(f, "partition {}, keys from {first:?}", self.group)?,
            ("", Some(end)) => write!(f, "partition {}, keys before {end:?}", self.group)?,
            (first, Some(end)) => write!(f, "partition {}, keys {first:?} to {end:?}", self.group)?,
        }
        if self.log_entries > 0 {
            write!(
                f,
                ", up to {}",
                counted(self.log_entries, "change", "changes")
            )?;
        }
        if self.blobs > 0 {
            write!(
                f,
                ", {}",
                counted(self.blobs, "object or part", "objects or parts")
            )?;
        }
        for (word, time) in [("after", self.from_time), ("until", self.to_time)] {
            time.map_or(Ok(()), |time| write!(f, " {word} {}", utc(time)))?;
        }
        write!(f, ": {}", self.cause)
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.state {
            Completeness::Complete => "it is complete",
            Completeness::Incomplete => "it is incomplete",
            Completeness::Unknown => "it is unknown whether it is complete",
        })?;
        match self.time {
            Some(time) => writeln!(f, "; the loaded states hold up to {}", utc(time))?,
            None => writeln!(f)?,
        }
        for loss in self.losses.iter().take(LISTED_MAX) {
            writeln!(f, "  {loss}")?;
        }
        if self.losses.len() > LISTED_MAX {
            writeln!(
                f,
                "  and {} more; --json lists all",
                self.losses.len() - LISTED_MAX
            )?;
        }
        if !self.losses.is_empty() && !self.nas_buckets.is_empty() {
            let buckets = self.nas_buckets.join(", ");
            writeln!(
                f,
                "  it may lack the only copy of files on the NAS volumes of {buckets}"
            )?;
        }
        if let count @ 1.. = self.missing_drives.len() {
            let listed = self.missing_drives[..count.min(LISTED_MAX)].join(", ");
            let drives = counted(count, "drive has", "drives have");
            writeln!(
                f,
                "  {drives} not reported, and may hold later changes: {listed}"
            )?;
        }
        if self.unproven_blobs > 0 {
            writeln!(
                f,
                "  the drives hold {} without a record or a proof of commit, from failed uploads \
                 or from writes acknowledged after that time; `enfilade meta restore status \
                 --newer` names their keys",
                counted(self.unproven_blobs, "blob", "blobs")
            )?;
        }
        (self.pending.iter().chain(&self.advice)).try_for_each(|line| writeln!(f, "  {line}"))
    }
}
