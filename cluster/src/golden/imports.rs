//! The origin of a version from a live import, which level 4 added.

use enfilade_meta::api::extension::Extension;

use super::Lines;

#[test]
fn an_imported_version_id_keeps_its_encoding() {
    let mut lines = Lines::default();
    lines.add("extension", &Extension::Imported("v1".to_owned()));
    lines.compare("level4-imports.txt");
}
