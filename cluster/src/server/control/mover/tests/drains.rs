//! Several enclosures are emptied: nothing goes where it could not stay.

use super::*;

impl Leader {
    async fn drain(&mut self, id: u32) {
        let (subject, on) = (Subject::Enclosure(EnclosureId::new(id)), true);
        let order = RootCommand::Drain { subject, on };
        self.command(order).await.unwrap();
    }

    /// Shards in some enclosures.
    async fn held(&self, ids: &[u32]) -> u64 {
        let of = |drive: &DriveId| ids.iter().any(|id| u128::from(*id) == drive.get() / 100);
        let shards = self.shards().await.into_iter();
        shards
            .filter(|(drive, _)| of(drive))
            .map(|(_, n)| u64::from(n))
            .sum()
    }

    /// Settles; every shard that had to go went once, and to an enclosure that stays.
    async fn assert_emptied(&mut self, ids: &[u32], (held, before): (u64, u64)) {
        self.settle().await;
        assert_eq!(self.held(ids).await, 0);
        let moved = self.flipped - before;
        assert!(held > 20 && moved <= held * 105 / 100, "{moved} of {held}");
    }
}

/// Promise P6.
#[tokio::test(start_paused = true)]
async fn enclosures_that_are_drained_together_are_emptied_with_no_shard_moved_twice() {
    let mut leader = Leader::new(10, 60).await;
    leader.settle().await;
    let drained = [2, 5, 9];
    let start = (leader.held(&drained).await, leader.flipped);
    for id in drained {
        leader.drain(id).await;
    }
    leader.assert_emptied(&drained, start).await;
}

/// Promise P6: what was on its way there when the order came goes elsewhere, and the rest of the
/// plan before is thrown away.
#[tokio::test(start_paused = true)]
async fn a_later_drain_makes_the_plan_of_an_earlier_one_anew() {
    let mut leader = Leader::new(10, 60).await;
    leader.settle().await;
    let drained = [2, 5, 9];
    let start = (leader.held(&drained).await, leader.flipped);
    leader.stuck = true;
    for id in drained {
        leader.drain(id).await;
        leader.turn().await;
        leader.turn().await;
        assert!(!leader.view().await.moves.intents.is_empty());
    }
    leader.stuck = false;
    leader.assert_emptied(&drained, start).await;
}
