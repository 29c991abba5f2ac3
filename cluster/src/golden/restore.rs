//! The command that ends the retention after a restore, which level 3 added.

use super::Lines;
use crate::api::level::Level;
use crate::api::root::RootCommand;

#[test]
fn the_end_of_retention_keeps_its_encoding() {
    let mut lines = Lines::default();
    lines.add("end-retention", &RootCommand::EndRetention);
    assert_eq!(RootCommand::EndRetention.since(), Level::THIRD);
    lines.compare("level3-restore.txt");
}
