//! The dates of changes to tags, which level 3 added.

use enfilade_meta::api::extension::{Amendment, Extension};

use super::Lines;

#[test]
fn dated_tags_keep_their_encoding() {
    let mut lines = Lines::default();
    let (tags, changed_ms) = ([("k".to_owned(), "v".to_owned())].into(), 300);
    lines.add("amendment", &Amendment::DatedTags { tags, changed_ms });
    lines.add("extension", &Extension::Tagged(changed_ms));
    lines.compare("level3-tags.txt");
}
