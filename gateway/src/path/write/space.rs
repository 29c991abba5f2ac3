//! Refuses a write whose storage class is full or has no volumes (PROTOCOLS 15).

use enfilade_meta::api::space::lacks_volumes_of;
use enfilade_placement::VolumeKind;

use crate::path::Inner;
use crate::path::types::{CLASS_UNAVAILABLE, SPILLING, STORAGE_FULL, WriteError};

/// `kind`, or that of the default class.
pub(super) fn resolve(inner: &Inner, kind: Option<VolumeKind>) -> Result<VolumeKind, WriteError> {
    let default = || Some(inner.view.catalog()?.default_class().kind());
    let no_profile = || WriteError::NoVolume("the cluster has no profile yet".to_owned());
    kind.or_else(default).ok_or_else(no_profile)
}

/// Fails if a body of `len` bytes needs a volume and its class has none. Called before the body is
/// read, so that a client that waits for `100 Continue` sends none, and so that the writes to an
/// unavailable class hold no memory that other classes need.
pub(super) async fn check_space(
    inner: &Inner,
    kind: Option<VolumeKind>,
    len: Option<u64>,
    len_max: u64,
) -> Result<(), WriteError> {
    let accepted = inner.settings.inline_limit + 1..=len_max;
    if !len.is_some_and(|len| accepted.contains(&len)) {
        return Ok(());
    }
    let (volumes, resolved) = (&inner.volumes, resolve(inner, kind)?);
    if volumes.stays_full(resolved).await {
        return Err(full(inner, resolved));
    }
    if kind.is_some() && lacks_volumes_of(&inner.view.root(), resolved) {
        let wait = inner.settings.volume_wait;
        if volumes.choose_of(resolved, wait).await.is_none() {
            return Err(no_volume(inner, resolved));
        }
    }
    Ok(())
}

/// The error for a kind that is full.
pub(super) fn full(inner: &Inner, kind: VolumeKind) -> WriteError {
    WriteError::NoVolume(match class_names(inner, kind) {
        _ if inner.volumes.expects_space(kind) => SPILLING.to_owned(),
        Some(names) => format!("{STORAGE_FULL} This applies to the storage class {names}."),
        None => STORAGE_FULL.to_owned(),
    })
}

/// The error for a kind that had no usable volume in time.
pub(super) fn no_volume(inner: &Inner, kind: VolumeKind) -> WriteError {
    let (profile, needed) = (kind.profile, kind.profile.ack_floor());
    WriteError::NoVolume(match class_names(inner, kind) {
        Some(names) => format!(
            "{CLASS_UNAVAILABLE} {names} ({profile}), which needs {needed} healthy drives. Retry \
             the request; if this persists, see `enfilade class list`"
        ),
        None => format!("no healthy open volume of profile {profile}"),
    })
}

/// The names of the classes of a kind; `None` if there are none, or if one is the default class.
fn class_names(inner: &Inner, kind: VolumeKind) -> Option<String> {
    let catalog = inner.view.catalog()?;
    let classes = catalog.classes().filter(|class| class.kind() == kind);
    let names: Vec<&str> = classes.map(|class| class.name.as_str()).collect();
    (!names.is_empty() && catalog.default_class().kind() != kind).then(|| names.join(" and "))
}
