//! The commands that separate the identifiers of a copied cluster from those of its original.

use enfilade_meta::api::command::PartitionCommand;
use enfilade_meta::api::root::RootCommand;

use super::Lines;

#[test]
fn skips_keep_their_encoding() {
    let mut lines = Lines::default();
    let stamps = PartitionCommand::SkipStamps(300);
    let buckets = RootCommand::SkipBucketIds(301);
    lines.add("skip-stamps", &stamps);
    lines.add("skip-bucket-ids", &buckets);
    lines.compare("level3-copies.txt");
}
