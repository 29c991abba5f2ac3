//! The writes that a restore with `--until` has undone (PROTOCOLS 9). Their copies stay on the
//! tiers, but no recovery brings them back.

use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::document::from_text;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::typed_document;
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

pub(crate) struct RestoredUntil(u64);

typed_document!(RestoredUntil, KIND, |body| from_text(body)
    .map(RestoredUntil));

/// The earliest time to which the cluster was restored since it wrote this copy.
pub(super) fn until_ms(store: &Store, copy: &str) -> Result<Option<u64>, Unreadable> {
    let copy = CopyName::parse(copy).filter(|copy| copy.cluster == store.view.root().cluster);
    let Some(copy) = copy else {
        return Ok(None);
    };
    let (documents, mut times) = (store.view.documents(), Vec::new());
    for (name, read) in documents.list::<RestoredUntil>() {
        if name
            .parse()
            .is_ok_and(|life: u32| life > copy.incarnation.get())
        {
            times.push(read?.0);
        }
    }
    Ok(times.into_iter().min())
}
