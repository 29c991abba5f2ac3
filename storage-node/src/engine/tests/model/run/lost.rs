//! Logs that are gone, and what the node makes of it.

use super::*;

impl World {
    /// Takes a log away that holds something; whoever asks must be told.
    pub(super) async fn take_away(&mut self, s: u8, when: u8, seed: u64) {
        let log = self.rig.engine.shard_stats(shard(s));
        if log.is_none_or(|log| log.log_bytes <= crate::engine::log::HEAD_LEN) {
            return;
        }
        // What is not durable in the index is known to nobody when both go.
        self.rig.engine.checkpoint().unwrap();
        assert!(self.rig.drive.take_away(&shard(s).file()));
        match when {
            0 => {
                let engine = &self.rig.engine;
                let gone = engine.gone().await.unwrap();
                assert_eq!(gone.len(), 1);
                assert!(engine.lose(gone[0], Epoch::FIRST).await.unwrap());
                assert!(!engine.lose(gone[0], Epoch::FIRST).await.unwrap());
            }
            1 => self.rig.reopen().await,
            2 => self.crash(seed).await,
            _ => self.rig.reopen_without_index().await,
        }
        match when {
            0..=2 => self.shards[usize::from(s)].lose(),
            _ => self.shards[usize::from(s)].vanish(),
        }
        self.odd.retain(|(of, _, _), _| *of != s);
    }

    /// As the node does whenever a drive is opened: shards without a log may have had one.
    pub(super) fn suspect(&self) {
        let engine = &self.rig.engine;
        let suspects = (0..SHARDS).filter(|s| {
            let absent = engine.shard_stats(shard(*s)).is_none();
            absent && self.shards[usize::from(*s)].doubt.0
        });
        engine.suspect(suspects.map(shard));
    }

    pub(super) async fn judge(&mut self, s: u8, gone: bool) {
        let (engine, reference) = (&self.rig.engine, &mut self.shards[usize::from(s)]);
        if gone {
            let lost = engine.lose(MissingLog::unknown(shard(s)), Epoch::FIRST);
            if lost.await.unwrap() {
                (reference.lost, reference.doubt) = ((true, true), (false, false));
            }
        } else {
            engine.trust(shard(s)).await.unwrap();
            // The log still says so, to an index that is built anew.
            reference.doubt.0 = false;
        }
    }

    /// Whether the engine is in doubt where it must be, and not where it may not.
    pub(super) fn check_doubt(&self, s: u8, after: &str) {
        let (must, may) = self.shards[usize::from(s)].doubt;
        if let Some(log) = self.rig.engine.shard_stats(shard(s)) {
            let right = log.doubtful && may || !log.doubtful && !must;
            assert!(
                right,
                "{log:?} must doubt: {must}, may: {may}, after {after}"
            );
        }
    }
}
