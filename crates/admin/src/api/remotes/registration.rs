//! Adds and updates remotes. Nothing is stored until the remote has passed its probe.

use std::future::ready;
use std::path::Path;

use enfilade_gateway::remotes::{self, Remote, RemoteKind};
use enfilade_host::parse;
use enfilade_meta::api::class::CLASS_KIND;
use enfilade_meta::api::document::{DocumentEdit, Documents};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::Env;
use enfilade_remote::webhook::Webhook;
use enfilade_remote::{Location, Marker, RemoteError, TierStore};
use futures::TryStreamExt as _;
use tokio::time::timeout;

use super::{Collection, claim, find, options, report, store};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::Cluster;
use crate::health::FACTS_TIMEOUT;
use crate::model::remotes::{RemoteJson, RemoteSettings};

/// Each remote has up to two queues in every partition, and a connection pool in every gateway.
const REMOTES_MAX: usize = 256;
const KEEP_DELETED_MAX_S: u64 = 3650 * 86_400;
/// The erasure deadline of a new, empty tier. At S3's prices, a weekly rewrite costs 17 times as
/// much as the storage, and this one two thirds.
const ERASE_DAYS_NEW: u32 = 180;
/// The owner of a place that holds copies but has lost its marker.
const UNKNOWN_OWNER: &str = "an unknown cluster";

pub(super) async fn add(
    of: Collection,
    cluster: Cluster,
    settings: RemoteSettings,
) -> Reply<RemoteJson> {
    let (Some(name), Some(url)) = (&settings.name, &settings.url) else {
        return Err(AdminError::bad_request("name and url are required"));
    };
    let noun = of.noun();
    check_name(of, name)?;
    let failed = |error: RemoteError| refusal(error.context(format!("cannot add {noun} {name}")));
    let location = location(url).map_err(failed)?;
    let kind = match (of, &location) {
        (Collection::Tiers, _) => RemoteKind::Tier,
        (Collection::Others, Location::Webhook(_)) => RemoteKind::Webhook,
        (Collection::Others, _) => RemoteKind::Bucket,
    };
    let id = RemoteId(Env::real().random.next_u128() as u64);
    let mut remote = Remote::new(id, name, kind, location.into());
    apply(&cluster, &mut remote, &settings).map_err(failed)?;
    if settings.options.show_offline.is_none() && remote.archives() {
        remote.options.shows_offline = true;
    }
    check_unique(&*cluster.documents().await?, &remote)?;
    match kind {
        RemoteKind::Tier => {
            let (root, us) = (cluster.view().await?, claim::identity(&cluster).await?);
            let marker = adopt(&cluster, &root, us, &mut remote).await;
            let marker = marker.map_err(failed)?;
            (remote.marker, remote.owner) = (marker.tier, marker.owner);
        }
        _ => probe(&cluster, &mut remote).await.map_err(failed)?,
    }
    remote
        .seal_url(&cluster.admin.keyring)
        .map_err(AdminError::unavailable)?;
    insert(&cluster, &remote).await?;
    report::one(&cluster, &remote).await
}

/// Stores a new remote. It repeats its checks whenever another document changes first.
async fn insert(cluster: &Cluster, remote: &Remote) -> Result<(), AdminError> {
    let edits = || vec![DocumentEdit::put(remote.key(), remote.encode())];
    let decide = |documents: &Documents| check_unique(documents, remote).map(|()| (edits(), ()));
    cluster.update(|documents| ready(decide(&documents))).await
}

pub(super) async fn update(
    of: Collection,
    cluster: Cluster,
    name: String,
    settings: RemoteSettings,
) -> Reply<RemoteJson> {
    let (old, revision) = find(&*cluster.documents().await?, of, &name)?;
    if settings.name.as_ref().is_some_and(|new| *new != name) {
        return Err(AdminError::bad_request("a remote cannot be renamed"));
    }
    let context = format!("cannot update {} {name}", of.noun());
    let failed = |error: RemoteError| refusal(error.context(&context));
    let mut remote = old.clone();
    remote.removing = false;
    apply(&cluster, &mut remote, &settings).map_err(failed)?;
    let requests = |remote: &Remote| {
        let it = remote.options.clone();
        let route = (remote.endpoint.clone(), it.proxy, it.virtual_hosted);
        (route, it.kms_key, it.storage_class)
    };
    let asks = settings.credentials.is_some() || settings.options.read_back == Some(false);
    if asks || requests(&remote) != requests(&old) {
        probe(&cluster, &mut remote).await.map_err(failed)?;
    } else if remote.is_cloud() && remote.options.checksum.is_none() {
        // A tier that is down still takes its other settings.
        let mut probed = remote.clone();
        if let Ok(Ok(())) = timeout(FACTS_TIMEOUT, probe(&cluster, &mut probed)).await {
            remote = probed;
        }
    }
    remote
        .seal_url(&cluster.admin.keyring)
        .map_err(AdminError::unavailable)?;
    store(&cluster, &remote, revision).await?;
    report::one(&cluster, &remote).await
}

/// A failed probe is the request's fault, not the cluster's, so it is never a 5xx.
pub(super) fn refusal(error: RemoteError) -> AdminError {
    match error {
        RemoteError::Rejected(_) => AdminError::bad_request(error),
        RemoteError::Denied(_) => AdminError::conflict(format!(
            "{error}; check the credentials and their permissions"
        )),
        _ => AdminError::conflict(error),
    }
}

/// Names appear in headers, ARNs and comma-separated lists.
fn check_name(of: Collection, name: &str) -> Result<(), AdminError> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    let starts_well = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if !starts_well || name.len() > 63 || !name.chars().all(allowed) {
        return Err(AdminError::bad_request(
            "a name has 1 to 63 letters, digits and ._-, and starts with a letter or digit",
        ));
    }
    let reserved = ["local", "standard", "reduced_redundancy"];
    if of == Collection::Tiers && reserved.contains(&name.to_ascii_lowercase().as_str()) {
        return Err(AdminError::bad_request(format!(
            "the name {name} stands for the cluster's own drives; choose another"
        )));
    }
    Ok(())
}

/// Checks the name of a class. Classes and tiers are both storage classes in S3.
pub(in crate::api) fn check_storage_class_name(name: &str) -> Result<(), AdminError> {
    check_name(Collection::Tiers, name)
}

fn check_unique(documents: &Documents, new: &Remote) -> Result<(), AdminError> {
    // An unreadable remote may have the same name or location.
    remotes::check_all(documents)?;
    let all = remotes::all(documents);
    let namesake = all
        .iter()
        .find(|old| old.name.eq_ignore_ascii_case(&new.name));
    if let Some(Remote { name, kind, .. }) = namesake {
        let command = Collection::of(*kind).noun();
        return Err(AdminError::conflict(format!(
            "{command} {name} already exists; choose another name, or use `enfilade {command} \
             update`"
        )));
    }
    // The name of a removed class stays taken, because versions may still report it.
    let mut classes = documents.of_kind(CLASS_KIND).map(|(name, _)| name);
    if let Some(name) = classes.find(|name| name.eq_ignore_ascii_case(&new.name))
        && new.kind == RemoteKind::Tier
    {
        return Err(AdminError::conflict(format!(
            "{name} is or was the name of a storage class; choose another name"
        )));
    }
    let is_tier = |remote: &Remote| remote.kind == RemoteKind::Tier && remote.marker != 0;
    if let Some(old) = all
        .iter()
        .find(|old| is_tier(old) && old.marker == new.marker)
    {
        return Err(AdminError::conflict(format!(
            "{} is already tier {}; give each tier its own prefix or folder",
            new.endpoint.location, old.name
        )));
    }
    let overlaps = |old: &&Remote| is_within(old, new) || is_within(new, old);
    if let Some(Remote { name, kind, .. }) = all.iter().find(overlaps) {
        return Err(AdminError::conflict(format!(
            "{} overlaps the folders of {kind} {name}; give each its own prefix or folder",
            new.endpoint.location
        )));
    }
    match all.len() < REMOTES_MAX {
        true => Ok(()),
        false => Err(AdminError::conflict(format!(
            "the cluster has {REMOTES_MAX} remotes; remove one first"
        ))),
    }
}

/// Whether `inner` is in one of the folders that the tier `outer` fills and sweeps.
fn is_within(inner: &Remote, outer: &Remote) -> bool {
    let server = |remote: &Remote| {
        let url = remote.endpoint.endpoint.as_deref().unwrap_or("");
        url.trim_end_matches('/').to_ascii_lowercase()
    };
    let (place, root) = (&inner.endpoint.location, &outer.endpoint.location);
    let holds = |folder| format!("{place}/").starts_with(&format!("{root}/{folder}/"));
    outer.kind == RemoteKind::Tier
        && server(inner) == server(outer)
        && ["objects", "buckets", "probes", "erase", "restored"]
            .into_iter()
            .any(holds)
}

/// Parses a URL. The part below a bucket is a prefix of keys, and is written like any other.
fn location(url: &str) -> Result<Location, RemoteError> {
    match url.parse()? {
        location @ (Location::Folder(_) | Location::Webhook(_)) => Ok(location),
        _ => parse::prefix(url).map_err(RemoteError::Rejected)?.parse(),
    }
}

fn apply(cluster: &Cluster, remote: &mut Remote, new: &RemoteSettings) -> Result<(), RemoteError> {
    if let Some(url) = &new.url {
        remote.set_location(location(url)?);
    }
    let endpoint = &mut remote.endpoint;
    for (field, value) in [
        (&mut endpoint.endpoint, &new.endpoint),
        (&mut endpoint.region, &new.region),
        (&mut endpoint.ca_pem, &new.ca_pem),
    ] {
        if let Some(value) = value {
            *field = (!value.is_empty()).then(|| value.clone());
        }
    }
    endpoint.validate()?;
    if new.erase_days.is_some() && !remote.is_cloud() {
        let text = "--erase-days applies only to cloud tiers, because no others have packs";
        return Err(RemoteError::Rejected(text.to_owned()));
    }
    remote.options.erase_days = new.erase_days.or(remote.options.erase_days);
    options::apply(remote, &new.options)?;
    if let Some(seconds) = new.keep_deleted_seconds {
        if remote.kind != RemoteKind::Tier || !(1..=KEEP_DELETED_MAX_S).contains(&seconds) {
            let text = "--keep-deleted applies to tiers, and must be from 1 second to 10 years";
            return Err(RemoteError::Rejected(text.to_owned()));
        }
        remote.keep_deleted_ms = seconds * 1000;
    }
    match &new.credentials {
        Some(credentials) => remote.set_credentials(&cluster.admin.keyring, credentials),
        None => Ok(()),
    }
}

/// Checks the settings of a remote that has its identity. Only an owned tier is written to.
async fn probe(cluster: &Cluster, remote: &mut Remote) -> Result<(), RemoteError> {
    let keyring = &cluster.admin.keyring;
    remote.options.checksum = None;
    match remote.kind {
        RemoteKind::Tier => {
            let tier = remote.open_tier(keyring)?;
            let facts = tokio::try_join!(cluster.view(), cluster.documents());
            let (root, documents) = facts.map_err(|_| metadata_unavailable())?;
            match tier.expected_marker().await?.owner == remotes::identity(&root, &documents) {
                true => probe_writes(cluster, remote).await,
                false => holds_copies(&tier).await.map(drop),
            }
        }
        RemoteKind::Bucket => Ok(remote.open_bucket(keyring)?.probe().await?),
        RemoteKind::Webhook => {
            Webhook::open(&remote.endpoint, &remote.credentials(keyring)?).map(drop)
        }
    }
}

/// Tests the requests of a tier, and records the checksum that its provider enforces.
async fn probe_writes(cluster: &Cluster, remote: &mut Remote) -> Result<(), RemoteError> {
    let (keyring, nonce) = (&cluster.admin.keyring, Env::real().random.next_u128());
    let tier = remote.open_unmarked(keyring)?;
    tier.probe(nonce).await?;

    remote.options.checksum = tier.probe_checksum(nonce).await?;
    remote.open_unmarked(keyring)?.probe_class(nonce).await
}

fn metadata_unavailable() -> RemoteError {
    RemoteError::Unavailable("the metadata service is unavailable; retry shortly".to_owned())
}

/// Probes a new tier, and returns its marker. An unmarked place gets one.
async fn adopt(
    cluster: &Cluster,
    root: &RootView,
    us: String,
    remote: &mut Remote,
) -> Result<Marker, RemoteError> {
    let (location, random) = (&remote.endpoint.location.clone(), Env::real().random);
    let tier = remote.open_unmarked(&cluster.admin.keyring)?;
    if let Location::Folder(path) = location {
        check_parent(path).await?;
    }
    let marker = tier.marker().await?;
    let used = holds_copies(&tier).await?;
    if !used && remote.is_cloud() {
        remote.options.erase_days.get_or_insert(ERASE_DAYS_NEW);
    }
    if marker.as_ref().is_none_or(|marker| marker.owner == us) {
        probe_writes(cluster, remote).await?;
        check_outside(cluster, root, location, &tier).await?;
    }
    if let Some(marker) = marker {
        // The cluster may have removed the tier earlier, and left copies on it.
        if used {
            remote.begin_term(random.next_u128() as u32);
        }
        return Ok(marker);
    }
    let marker = Marker {
        tier: (random.next_u128() as u64).max(1),
        owner: if used { UNKNOWN_OWNER.to_owned() } else { us },
    };
    tier.set_marker(&marker).await.map(|()| marker)
}

/// Only the last folder is created: a longer missing path suggests a missing mount.
async fn check_parent(path: &Path) -> Result<(), RemoteError> {
    let parent = path.parent().unwrap_or(path);
    let cause = match tokio::fs::metadata(parent).await {
        Ok(_) => return Ok(()),
        Err(error) => error,
    };
    Err(RemoteError::Rejected(format!(
        "cannot use the folder {} on the server: {cause}; mount or create it",
        parent.display()
    )))
}

/// Refuses a bucket of this cluster, which would hold no second copy and free no space.
async fn check_outside(
    cluster: &Cluster,
    root: &RootView,
    location: &Location,
    tier: &TierStore,
) -> Result<(), RemoteError> {
    let Location::S3 { bucket, prefix } = location else {
        return Ok(());
    };
    let Some(ours) = root.buckets.get(bucket) else {
        return Ok(());
    };
    let name = format!("probes/{:032x}", Env::real().random.next_u128());
    let key = format!("{prefix}/{name}");
    let at = ObjectKey::new(ours.id, key.trim_start_matches('/'));
    tier.put(&name, Vec::new()).await?;
    let found = cluster.metadata.object(&at, None).await;
    tier.delete(&name).await?;
    match found.map_err(|_| metadata_unavailable())? {
        None => Ok(()),
        Some(_) => Err(RemoteError::Rejected(format!(
            "{location} is a bucket of this cluster; a tier must be outside it"
        ))),
    }
}

pub(super) async fn holds_copies(tier: &TierStore) -> Result<bool, RemoteError> {
    Ok(tier.list("objects", None).try_next().await?.is_some())
}
