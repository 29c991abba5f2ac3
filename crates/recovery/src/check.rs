//! The check of all versions after a restore (PROTOCOLS 9). It finds those whose data is gone,
//! turns them into migrated ones if a tier still has a copy, and names the others in the status.
//!
//! It is no job, because it must run during the recovery. Passes repeat until one finds nothing.

mod copies;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use enfilade_gateway::jobs;
use enfilade_host::plural::counted;
use enfilade_meta::api::command::{KeyOp, WriteRequest};
use enfilade_meta::api::content::blobs_of;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::record::{ObjectRecord, VersionKind};
use enfilade_meta::api::residency::CopyState;
use enfilade_meta::api::restore::FIRST_LIFE;
use enfilade_meta::api::root::{Bucket, RootView};
use enfilade_meta::api::work::{ScanCursor, ScannedVersion};
use enfilade_meta::env::Env;
use enfilade_placement::{BucketId, RequestId};
use futures::stream::{self, StreamExt as _};
use serde::{Deserialize, Serialize};

use self::copies::Copies;
use crate::Services;
use crate::extents::{Keyed, place, version_id};
use crate::inventory::Inventory;
use crate::model::recovery::GoneVersion;
use crate::versions::VersionWalk;

/// The kind of the document that holds the [`Check`], as JSON.
const KIND: &str = "restore-check";

/// The number of objects that are named.
const NAMES_MAX: usize = 10;

/// The interval at which a pass stores its position.
const CHECKPOINT: Duration = Duration::from_secs(60);

/// The time that a request spends on [`settle`].
const SETTLE_MAX: Duration = Duration::from_secs(15);

/// Concurrent requests to remotes.
const CONCURRENCY: usize = 16;

/// The versions whose data is gone.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
struct Findings {
    /// Those without another copy.
    unreadable: u64,
    /// The first of them, as `BUCKET/KEY`.
    names: BTreeSet<String>,
    /// Those with a copy on a tier that are not marked as migrated yet.
    on_tiers: u64,
    /// The migrated versions whose copies are gone, and the versions whose remote did not respond.
    /// Without any, later passes ask about no migrated version.
    unconfirmed: u64,
}

impl Findings {
    /// The problem, and its continuation with the names of objects.
    fn describe(&self) -> Option<(String, String)> {
        (self.unreadable > 0).then(|| {
            let names: Vec<String> = self.names.iter().map(|one| format!("{one:?}")).collect();
            let count = counted(self.unreadable, "object version", "object versions");
            let detail = format!(
                ", such as {}: `enfilade meta restore status --gone` lists them; run `enfilade \
                 tier recover` for each tier, and delete or upload again only what stays listed",
                names.join(", ")
            );
            (format!("the restore left {count} unreadable"), detail)
        })
    }
}

/// The state of the check in one incarnation.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
struct Check {
    incarnation: u32,
    /// The result of the last complete pass.
    last: Option<Findings>,
    /// The position and the findings of the pass that is under way.
    running: Option<(ScanCursor, Findings)>,
}

impl Check {
    fn load(documents: &Documents, view: &RootView) -> Self {
        let document = documents.get(&DocumentKey::cluster(KIND, ""));
        let stored = document.and_then(|one| serde_json::from_slice::<Self>(&one.body).ok());
        let incarnation = view.incarnation.get();
        let stored = stored.filter(|check| check.incarnation == incarnation);
        stored.unwrap_or(Self {
            incarnation,
            ..Self::default()
        })
    }

    async fn store(&self, services: &Services) -> Result<()> {
        let edit = DocumentEdit::put(DocumentKey::cluster(KIND, ""), serde_json::to_vec(self)?);
        services.edit(edit).await
    }
}

/// Whether records may name local data that a restore has left behind.
pub fn is_in_doubt(documents: &Documents, view: &RootView) -> bool {
    view.incarnation > FIRST_LIFE && Check::load(documents, view).last != Some(Findings::default())
}

/// The problem for the status and its detail, if the restore has left versions unreadable.
pub fn reason(documents: &Documents, view: &RootView) -> Option<(String, String)> {
    let Check { last, running, .. } = Check::load(documents, view);
    last.or(running.map(|(_, findings)| findings))?.describe()
}

/// Checks every version, from where the last attempt stopped.
pub async fn pass(services: &Services, env: &Env) -> Result<()> {
    let view = services.view().await?;
    let documents = services.documents().await?;
    if !is_in_doubt(&documents, &view) {
        return Ok(());
    }
    let mut check = Check::load(&documents, &view);
    let mut buckets: Vec<BucketId> = view.buckets.values().map(|bucket| bucket.id).collect();
    buckets.sort_unstable();
    drop((view, documents));
    let covers_migrated = check.last.as_ref().is_none_or(|last| last.unconfirmed > 0);
    let copies = Copies::open(services, covers_migrated).await?;
    let (cursor, findings) = check.running.clone().unzip();
    let (mut findings, mut stored) = (findings.unwrap_or_default(), env.clock.now());
    for bucket in buckets {
        let mut walk = match &cursor {
            Some(cursor) if bucket < cursor.bucket => continue,
            Some(cursor) if bucket == cursor.bucket => VersionWalk::after(cursor.clone()),
            _ => VersionWalk::new(bucket, ""),
        };
        while let Some(versions) = walk.next(&*services.metadata).await? {
            examine(services, &copies, bucket, &versions, &mut findings).await?;
            if let Some(last) = versions.last()
                && env.clock.now() > stored + CHECKPOINT
            {
                check.running = Some((last.cursor(bucket), findings.clone()));
                check.store(services).await?;
                stored = env.clock.now();
            }
        }
    }
    let ended = Check {
        incarnation: check.incarnation,
        last: Some(findings),
        running: None,
    };
    match ended == check {
        true => Ok(()),
        false => ended.store(services).await,
    }
}

/// The state of the local data of a version, or of its copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DataState {
    Readable,
    /// Members or remotes that do not respond may have what is missing.
    Unreachable,
    Gone,
}

/// Asks the drives for the blobs of versions, given with their keys.
async fn probe(
    inventory: &Inventory,
    bucket: BucketId,
    versions: &[(&str, &ObjectRecord)],
) -> Result<Vec<DataState>> {
    let (mut places, mut owners) = (Vec::new(), std::collections::BTreeMap::new());
    for (index, (key, record)) in versions.iter().enumerate() {
        let blobs = blobs_of(&*inventory.metadata, bucket, key, record).await?;
        for place in blobs.iter().filter_map(|blob| place(key, blob)) {
            owners.insert(place.blob.clone(), index);
            places.push(place);
        }
    }
    let mut states = vec![DataState::Readable; versions.len()];
    if places.is_empty() {
        return Ok(states);
    }
    for blob in inventory.gone("", &places).await? {
        let found = match blob.silent {
            0 => DataState::Gone,
            _ => DataState::Unreachable,
        };
        if let Some(index) = owners.get(&blob.blob) {
            states[*index] = found.max(states[*index]);
        }
    }
    Ok(states)
}

async fn examine(
    services: &Services,
    copies: &Copies,
    bucket: BucketId,
    versions: &[ScannedVersion],
    findings: &mut Findings,
) -> Result<()> {
    let inventory = services.inventory().await?;
    let mut buckets = inventory.view.buckets.values();
    let Some(bucket) = buckets.find(|one| one.id == bucket) else {
        return Ok(());
    };
    let records: Vec<_> = (versions.iter())
        .map(|one| (one.key.as_str(), &one.record))
        .collect();
    let states = probe(&inventory, bucket.id, &records).await?;
    let (mut doubtful, mut requests) = (Vec::new(), Vec::new());
    for (version, state) in versions.iter().zip(states) {
        let is_migrated = version.record.kind == VersionKind::Object && !version.record.is_local();
        if state != DataState::Readable || (is_migrated && copies.covers_migrated) {
            doubtful.push((version, is_migrated, state));
            requests.push(copies.state(&version.key, &version.record));
        }
    }
    let responses = stream::iter(requests).buffered(CONCURRENCY).boxed();
    let responses: Vec<DataState> = responses.collect().await;
    for ((version, is_migrated, state), remote) in doubtful.into_iter().zip(responses) {
        let has = |state| version.record.residency().in_state(state).next().is_some();
        let has_copy = remote != DataState::Gone;
        findings.unconfirmed +=
            u64::from(remote == DataState::Unreachable || (is_migrated && !has_copy));
        if has_copy && (is_migrated || has(CopyState::Source)) {
            continue;
        }
        if has_copy && has(CopyState::Verified) {
            // The rest of the local data goes only if the tier has shown its copy.
            let may_change = state == DataState::Gone
                && remote == DataState::Readable
                && !inventory.view.is_recovering();
            let is_marked = may_change && mark_migrated(services, bucket, version).await?;
            findings.on_tiers += u64::from(!is_marked);
            continue;
        }
        findings.unreadable += 1;
        if findings.names.len() < NAMES_MAX {
            let name = format!("{}/{}", bucket.name, version.key);
            findings.names.insert(name);
        }
    }
    Ok(())
}

/// The versions that depend on remote copies which are gone, and the number of those whose remote
/// did not respond.
pub async fn lost_copies(
    services: &Services,
    inventory: &Inventory,
    (bucket, name): (BucketId, &str),
    mut versions: Vec<Keyed>,
) -> Result<(Vec<GoneVersion>, u64)> {
    versions.retain(|(_, record)| {
        !record.is_local() || (record.residency().in_state(CopyState::Verified)).count() > 0
    });
    let (mut lost, mut unchecked) = (Vec::new(), 0);
    if versions.is_empty() {
        return Ok((lost, unchecked));
    }
    let mut records: Vec<_> = versions.iter().map(|(key, it)| (&**key, it)).collect();
    let mut states = probe(inventory, bucket, &records).await?.into_iter();
    records.retain(|(_, record)| states.next() != Some(DataState::Readable) || !record.is_local());
    let copies = Copies::open(services, true).await?;
    let requests = Vec::from_iter(records.iter().map(|(key, it)| copies.state(key, it)));
    let responses = stream::iter(requests).buffered(CONCURRENCY).boxed();
    let responses: Vec<DataState> = responses.collect().await;
    for ((key, record), state) in records.into_iter().zip(responses) {
        match state {
            DataState::Readable => {}
            DataState::Unreachable => unchecked += 1,
            DataState::Gone => lost.push(GoneVersion {
                bucket: name.to_owned(),
                key: key.to_owned(),
                version_id: version_id(record),
            }),
        }
    }
    Ok((lost, unchecked))
}

/// Takes the lost blobs out of a version that has a verified copy. `false` if it has changed.
async fn mark_migrated(
    services: &Services,
    bucket: &Bucket,
    ScannedVersion { key, record, .. }: &ScannedVersion,
) -> Result<bool> {
    let Some(copy) = record.residency().in_state(CopyState::Verified).next() else {
        return Ok(false);
    };
    let (env, class, keep) = (Env::real(), copy.remote, Vec::new());
    let request = WriteRequest {
        request: RequestId::new(env.random.next_u128()),
        bucket: bucket.id,
        revision: bucket.revision,
        key: key.clone(),
        op: KeyOp::Amend {
            stamp: record.stamp,
            revision: record.revision(),
            at_ms: env.clock.wall_ms(),
            change: Amendment::DropLocal { class, keep },
        },
    };
    Ok(services.metadata.write(request).await?.is_ok())
}

/// Whether a restore has left a version's record with local data that is gone.
pub async fn has_lost_local(
    services: &Services,
    bucket: BucketId,
    (key, record): (&str, &ObjectRecord),
) -> Result<bool> {
    if !is_in_doubt(&*services.documents().await?, &*services.view().await?) {
        return Ok(false);
    }
    let states = probe(&services.inventory().await?, bucket, &[(key, record)]).await;
    Ok(states? == [DataState::Gone])
}

/// Checks a prefix ahead of a recall or a pin, whose job passes over versions that count as local.
/// The job then recalls those that a tier has, and fails for the others. What the time does not
/// suffice for is left to the passes.
pub async fn settle(services: &Services, bucket: BucketId, prefix: &str) -> Result<()> {
    let (view, documents) = (services.view().await?, services.documents().await?);
    let mut findings = Findings::default();
    if is_in_doubt(&documents, &view) && !view.is_recovering() {
        let mut walk = VersionWalk::new(bucket, prefix);
        let check = async {
            let copies = Copies::open(services, false).await?;
            while let Some(versions) = walk.next(&*services.metadata).await? {
                examine(services, &copies, bucket, &versions, &mut findings).await?;
            }
            anyhow::Ok(())
        };
        let checked = tokio::time::timeout(SETTLE_MAX, check).await;
        checked.unwrap_or(Ok(()))?;
    }
    let key = jobs::shortfall_key(bucket, prefix);
    let edit = match findings
        .describe()
        .map(|(problem, detail)| problem + &detail)
    {
        Some(text) => DocumentEdit::put(key, text),
        None if documents.get(&key).is_some() => DocumentEdit::delete(key),
        None => return Ok(()),
    };
    services.edit(edit).await
}
