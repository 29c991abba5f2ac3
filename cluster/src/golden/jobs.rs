//! The commands with which jobs survive crashes and late writes, which level 3 added.

use enfilade_meta::api::command::{ETags, PartitionCommand};
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::api::work::{JobId, Queue, TaskOp};
use enfilade_placement::{BucketId, ChainId, EnclosureId, Stamp};

use super::Lines;
use crate::backup::verdict::LogPosition;

#[test]
fn the_additions_of_level_4_keep_their_encoding() {
    let mut lines = Lines::default();
    let (class, keep) = (RemoteId(7), vec![RemoteId(300)]);
    lines.add("migrate", &Amendment::Migrate { class, keep });
    lines.add("if-newest", &ETags::Newest(Stamp::new(300)));
    let position = LogPosition::new(7, 300);
    lines.add("backup-position", &[position; 2]);
    lines.compare("level4-restore.txt");
}

#[test]
fn the_commands_of_jobs_keep_their_encoding() {
    let mut lines = Lines::default();
    let (class, keep) = (RemoteId(300), vec![RemoteId(2)]);
    lines.add("change-tier", &Amendment::ChangeTier { class, keep });
    let (bucket, revision) = (BucketId::new(300), 7);
    let renew = RootCommand::RenewBucket { bucket, revision };
    lines.add("renew-bucket", &renew);
    let op = TaskOp::Acknowledge {
        fence: 300,
        queue: Queue::Placement,
        sequences: vec![2, 300],
    };
    let job = JobId(7);
    let acknowledge = PartitionCommand::Task { job, op };
    lines.add("acknowledge", &acknowledge);
    let (id, enclosures) = (ChainId::new(2), [300, 1].map(EnclosureId::new).to_vec());
    let order = RootCommand::OrderChain { id, enclosures };
    lines.add("order-chain", &order);
    lines.compare("level3-jobs.txt");
}
