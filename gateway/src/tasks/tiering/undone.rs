//! The writes that a restore with `--until` has undone (PROTOCOLS 9). Their copies stay on the
//! tiers, but no recovery brings them back.

use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_placement::Incarnation;

use crate::store::Store;
use crate::store::tier::format::CopyName;

/// The kind of a document that is named by the incarnation of such a restore, and holds its time.
const KIND: &str = "restored-until";

/// The reason that a copy is passed over.
pub(super) const UNDONE: &str = "written after the time to which the cluster was restored";

/// The edit that records that `incarnation` began with a restore to the Unix time `until_ms`.
pub fn undone_after(incarnation: Incarnation, until_ms: u64) -> DocumentEdit {
    let key = DocumentKey::cluster(KIND, &incarnation.get().to_string());
    DocumentEdit::put(key, until_ms.to_string())
}

/// The earliest time to which the cluster was restored since it wrote this copy.
pub(super) fn until_ms(store: &Store, copy: &str) -> Option<u64> {
    let copy = CopyName::parse(copy).filter(|copy| copy.cluster == store.view.root().cluster)?;
    let documents = store.view.documents();
    let times = documents.of_kind(KIND).filter_map(|(name, document)| {
        let is_later = name.parse::<u32>().ok()? > copy.incarnation.get();
        let until_ms = str::from_utf8(&document.body).ok()?.parse().ok();
        until_ms.filter(|_| is_later)
    });
    times.min()
}
