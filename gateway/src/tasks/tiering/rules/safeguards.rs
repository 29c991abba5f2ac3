//! Keeps local data where a tier would not protect the last copy.
//!
//! A tier does not enforce object locks, and may announce that it will expire its objects. Either
//! stops a migration unless the tier's [`Allowance`] accepts it. `watch` updates the findings.

use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::document::from_json;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::typed_document;
use enfilade_remote::Expiry;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::jobs::JobError;
use crate::store::tier::name_of;
use crate::store::{Store, remotes};

/// The kinds of the cluster documents that hold a tier's [`Allowance`], an [`Expiry`] that it has
/// announced, and its [`MigratedLocks`]. Their name is the tier's id.
const ALLOWANCE: &str = "tier-allowance";
pub(super) const EXPIRY: &str = "tier-expiry";
pub(super) const MIGRATED_LOCKS: &str = "migrated-locks";

/// That of the document that holds its scrub period. It requires level 5.
pub(super) const SCRUB: &str = "tier-scrub";

/// The risks that an administrator has accepted for the data on a tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct Allowance {
    /// Whether versions under retention or a legal hold may migrate.
    pub locked: bool,
    /// Whether versions may migrate although the tier announces that it will expire them.
    pub expiry: bool,
}

typed_document!(Allowance, ALLOWANCE, from_json);

impl Allowance {
    /// The allowance of a tier. By default it accepts nothing.
    pub fn load(documents: &Documents, tier: RemoteId) -> Result<Self, Unreadable> {
        Ok(documents.read_at(key(ALLOWANCE, tier))?.unwrap_or_default())
    }

    /// The edit that stores it.
    pub fn edit(self, tier: RemoteId) -> DocumentEdit {
        edit(ALLOWANCE, tier, (self != Self::default()).then_some(&self))
    }
}

/// The locked versions that have migrated to a tier.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct MigratedLocks {
    pub(super) versions: u64,
    /// The names of the first few buckets that hold them.
    pub(super) buckets: Vec<String>,
}

typed_document!(MigratedLocks, MIGRATED_LOCKS, from_json);

/// Whether a version is under retention or a legal hold.
pub(super) fn is_locked(record: &ObjectRecord, now_ms: u64) -> bool {
    let lock = &record.attributes.lock;
    lock.legal_hold || lock.retain_until.is_some_and(|(end, _)| end > now_ms)
}

/// The reason of a skip if a tier is registered, but belongs to another cluster.
pub(crate) fn read_only(store: &Store, tier: RemoteId) -> Option<String> {
    let remote = store.remotes.get(tier)?;
    let name = &remote.name;
    (!store.remotes.owns(tier)).then(|| {
        format!(
            "tier {name} is read-only; to take it over, run `enfilade tier recover {name}` and \
             `enfilade tier claim {name}`"
        )
    })
}

/// The reason why a version must not come to depend on a tier, as the reason of a skip.
pub(crate) fn objection(
    store: &Store,
    tier: RemoteId,
    record: &ObjectRecord,
    now_ms: u64,
) -> Option<String> {
    let documents = store.view.documents();
    let allows = |risk: fn(Allowance) -> bool| Allowance::load(&documents, tier).is_ok_and(risk);
    if is_locked(record, now_ms) && !allows(|it| it.locked) {
        let name = name_of(store, tier);
        return Some(format!(
            "under retention or a legal hold, and tier {name} does not lock its copies; override \
             with `enfilade tier allow {name} --locked`"
        ));
    }
    if documents.get(&key(EXPIRY, tier)).is_some() && !allows(|it| it.expiry) {
        let name = name_of(store, tier);
        return Some(format!(
            "tier {name} announces that it will expire the copy; remove its lifecycle rule, or \
             override with `enfilade tier allow {name} --expiry`"
        ));
    }
    read_only(store, tier)
}

/// Stores that a tier expires its objects, unless that is known. The view has it on return.
pub(crate) async fn record_expiry(
    store: &Store,
    tier: RemoteId,
    expiry: &Expiry,
) -> Result<(), JobError> {
    match store.view.documents().get(&key(EXPIRY, tier)) {
        Some(_) => Ok(()),
        None => publish(store, EXPIRY, tier, Some(expiry)).await,
    }
}

/// The warnings of `status` about tiers that do not protect the last copy of some versions.
pub fn warnings(documents: &Documents) -> Vec<String> {
    let mut warnings = Vec::new();
    for tier in remotes::all(documents) {
        let name = &tier.name;
        let allowance = Allowance::load(documents, tier.id).unwrap_or_else(|error| {
            warnings.push(error.to_string());
            Allowance::default()
        });
        let locks = load::<MigratedLocks>(documents, tier.id);
        if let Some(MigratedLocks { versions, buckets }) = locks.filter(|_| !allowance.locked) {
            warnings.push(format!(
                "tier {name} does not lock its copies, but migrated versions under retention or a \
                 legal hold depend on it ({versions}, in {}): run `enfilade tier recall BUCKET`, \
                 or accept that with `enfilade tier allow {name} --locked`",
                buckets.join(", ")
            ));
        }
        let expiry = announced_expiry(documents, tier.id);
        if let Some(Expiry { header, .. }) = expiry.filter(|_| !allowance.expiry) {
            warnings.push(format!(
                "tier {name} announces that it will expire its objects ({header}), so nothing \
                 more migrates to it: remove its lifecycle rule or recall the migrated versions, \
                 or accept their loss with `enfilade tier allow {name} --expiry`"
            ));
        }
    }
    warnings
}

/// The edits that delete the documents of a tier that is removed.
pub fn forget_tier(tier: RemoteId) -> Vec<DocumentEdit> {
    let kinds = [ALLOWANCE, EXPIRY, MIGRATED_LOCKS, SCRUB];
    Vec::from(kinds.map(|kind| DocumentEdit::delete(key(kind, tier))))
}

/// Stores or deletes a finding, unless the view has it already.
pub(super) async fn publish<T: Serialize + Sync>(
    store: &Store,
    kind: &str,
    tier: RemoteId,
    finding: Option<&T>,
) -> Result<(), JobError> {
    let (edit, documents) = (edit(kind, tier, finding), store.view.documents());
    if documents.get(&edit.key).map(|old| &old.body) == edit.body.as_ref() {
        return Ok(());
    }
    let command = RootCommand::EditDocuments {
        edits: vec![edit],
        expected: None,
    };
    let outcome = store.metadata.root(store.request(), command).await?;
    outcome.map_err(|refusal| JobError::Retry(format!("failed to store {kind}: {refusal}")))?;
    store.view.refresh().await?;
    Ok(())
}

/// A finding about a tier. The check that publishes it replaces an unreadable one.
pub(super) fn load<T: TypedDocument>(documents: &Documents, tier: RemoteId) -> Option<T> {
    documents.read_at(key(T::KIND, tier)).ok().flatten()
}

struct AnnouncedExpiry(Expiry);

typed_document!(AnnouncedExpiry, EXPIRY, |body| from_json(body)
    .map(AnnouncedExpiry));

pub(super) fn announced_expiry(documents: &Documents, tier: RemoteId) -> Option<Expiry> {
    load(documents, tier).map(|AnnouncedExpiry(expiry)| expiry)
}

fn key(kind: &str, tier: RemoteId) -> DocumentKey {
    DocumentKey::cluster(kind, &tier.to_string())
}

pub(super) fn edit(kind: &str, tier: RemoteId, value: Option<&impl Serialize>) -> DocumentEdit {
    match value {
        Some(value) => {
            let body = serde_json::to_vec(value).expect("it has only strings, numbers and flags");
            DocumentEdit::put(key(kind, tier), body)
        }
        None => DocumentEdit::delete(key(kind, tier)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documents_keep_their_stored_form() {
        let allowance = Allowance {
            locked: true,
            expiry: false,
        };
        let expiry = Expiry {
            object: "objects/4c/4c.0".to_owned(),
            header: "rule-id=tidy".to_owned(),
        };
        let locks = MigratedLocks {
            versions: 3,
            buckets: vec!["records".to_owned()],
        };
        let tier = RemoteId(7);
        let edits = [
            allowance.edit(tier),
            edit(EXPIRY, tier, Some(&expiry)),
            edit(MIGRATED_LOCKS, tier, Some(&locks)),
        ];
        let lines = edits.map(|DocumentEdit { key, body, .. }| {
            let body = String::from_utf8(body.unwrap().to_vec()).unwrap();
            format!("{} {} {body}\n", key.kind, key.name)
        });
        let golden = include_str!("../../../../golden/level3-safeguards.txt");
        assert_eq!(lines.concat(), golden);
    }
}
