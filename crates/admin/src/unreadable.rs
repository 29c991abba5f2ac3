//! The stored settings that do not parse. Each fails only what depends on it, until it is replaced
//! or discarded.

use enfilade_gateway::unreadable_documents;
use enfilade_host::security::SecuritySettings;
use enfilade_meta::api::class::ClassCatalog;
use enfilade_meta::api::document::{Documents, Unreadable};
use enfilade_meta::api::root::RootView;

use crate::console::oidc::Settings;
use crate::join::register::Entry;
use crate::status::growth::History;
use crate::workers::predicted::StoredDrains;

/// It parses every document, so it must not run on a runtime thread. The keyring is left out,
/// because discarding it would lose keys.
pub(crate) fn all(view: &RootView, documents: &Documents) -> Vec<Unreadable> {
    let catalog = view.profile.map(|it| ClassCatalog::new(documents, it));
    [
        unreadable_documents(documents),
        catalog.map_or_default(|catalog| catalog.unreadable().to_vec()),
        documents.unreadable::<Entry>(),
        documents.unreadable::<History>(),
        documents.unreadable::<SecuritySettings>(),
        documents.unreadable::<Settings>(),
        documents.unreadable::<StoredDrains>(),
    ]
    .concat()
}
