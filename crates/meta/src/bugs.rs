//! Bugs that the simulation can switch on, to show that it notices them (`make sim-bugs`).
//!
//! A production build has no switch, so the compiler removes the faulty branches.

/// An injected bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// A replica acknowledges log entries before they are synced.
    AppendBeforeSync,
    /// A replica does not store its vote.
    VolatileVote,
    /// A restarted replica votes while a lease that it granted may still be in use.
    LeaseNotWaitedOut,
    /// A leader serves reads long after its lease.
    LeaseTrustedTooLong,
    /// A leader acts on a change of replicas that a later one has superseded.
    StaleReplicaChange,
    /// A replica that has lost its log votes before it has caught up.
    VoteWhileCatchingUp,
    /// Garbage is collected without a grace period, while reads need it.
    EarlyGarbage,
    /// A member is flipped before its new shard is complete and verified.
    FlipBeforeVerification,
    /// A job writes after its task has ended or passed to another holder.
    IgnoredJobFence,
    /// Plans use the sizes that shards once reached, instead of their live sizes.
    RecordedSizes,
    /// Moves are not journalled, so a restore refers to freed data.
    NoMoveJournal,
    /// The deletions that a cluster queued during a rehearsal run after it claims the tier.
    RehearsalDeletes,
    /// Replication puts an older write on top of a newer one from another site.
    OlderReplicaWins,
    /// Moves and compaction discard the fragments that do not read correctly at that moment.
    DiscardedSources,
    /// A drive that has gone back in time is not compared with the other members.
    UnnoticedRollback,
    /// A leader erases data by its own clock.
    OneClockDecides,
    /// Metadata that has gone back in time is not compared with its saved changes.
    UnnoticedSetBack,
    /// A commit may reference a blob that was condemned as an orphan.
    CommitOfCondemned,
    /// A report of faults that has failed is not repeated.
    ForgottenReport,
    /// The acknowledgement of a run also counts for the earlier runs of its body.
    SharedAcknowledgement,
    /// A live import is cut over although its last pass left data at the source.
    UnsettledCutOver,
    /// A gateway sends the command of a client that has left.
    AbandonedWriteSent,
    /// A change of documents is acknowledged while a gateway still judges by the former ones.
    AcknowledgedBeforeInForce,
    /// A replica that believes it leads serves reads without a lease or a quorum.
    ReadWithoutQuorum,
    /// A split does not copy the stored results of requests.
    SplitForgetsResults,
    /// Repacking also drops the member that follows a deleted one.
    RepackDropsNeighbour,
    /// A merge rewrites every class into the volumes of `STANDARD`.
    MergeIntoStandard,
    /// Compaction drops the appends that arrive while it copies.
    CompactionDropsAppends,
    /// Lifecycle takes the end of a retention for the present time, and the leader believes it.
    RetentionEndIsNow,
}

#[cfg(any(test, feature = "test-util"))]
thread_local! {
    /// The bug that is switched on for the simulation on this thread.
    pub static INJECTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

impl Bug {
    /// Whether the bug is switched on.
    #[inline]
    pub fn is_on(self) -> bool {
        cfg_select! {
            any(test, feature = "test-util") => INJECTED.get() == Some(self),
            _ => false,
        }
    }
}
