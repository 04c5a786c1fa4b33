//! Bugs that can be injected on purpose, to prove that the tests detect them. A normal build contains none of them.
//!
//! With the feature `mutants`, `REEVE_MUTANT` names the bug that a process injects.

/// A bug that can be injected into a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// An append counts as durable before it was flushed.
    AnswerBeforeFlush,
    /// A linearizable read skips the ReadIndex round.
    ReadWithoutIndex,
    /// When a node requests a read index, the leader does not check whether that node and the leader form a quorum.
    SkipQuorumCheck,
    /// Recovery applies only the entries that the surviving node knew to be committed.
    RecoverCommittedOnly,
    /// A restore continues from the backup's revision instead of skipping ahead.
    RestoreWithoutBump,
    /// Applying an entry makes the State diverge.
    StrayState,
    /// A node grants a vote before it has flushed the vote to disk.
    ForgetVote,
    /// A retried request is executed again.
    ForgetRequest,
    /// A linearizable read does not wait until its read index is applied.
    ReadBeforeApplied,
    /// A snapshot omits part of the State.
    ShortSnapshot,
    /// A joint configuration that a crash left behind is never finished.
    LeaveJoint,
    /// A learner is never promoted while its archive has a gap, even if no voter can fill the gap.
    WaitForCompleteArchive,
    /// A snapshot gets its final name before the archive is flushed.
    ArchiveBehind,
    /// An archive counts as complete before the records that it fetched are flushed.
    CompleteBeforeFlush,
    /// An archive saves the list of records that it holds before it has written the index pages for those records.
    KnownBeforePages,
    /// An archive sync that failed on a full disk is retried.
    SyncAgain,
    /// A command is written without checking the cluster version.
    SkipVersionGate,
    /// The cluster version is raised without checking what the other nodes support.
    RaiseUnchecked,
    /// The first change under a new leader reuses the revision of the previous change.
    ReuseRevision,
    /// A node reports zero staleness, however old its last contact with the leader is.
    UnderstateAge,
    /// Some revisions reach watchers without their events.
    WatchGap,
    /// A bookmark names a revision that has not been delivered yet.
    BookmarkAhead,
    /// A restore accepts unsigned records.
    RestoreTakesUnsigned,
    /// A backup is marked complete without being verified.
    MarkUnread,
    /// A backup's completion marker overwrites an existing one.
    OverwriteMark,
    /// A leader timestamps entries with its own clock, instead of the median of the voters' clocks.
    OwnClock,
    /// A retried request is refused although an earlier attempt is already in the log.
    RefuseBlindly,
    /// Each API call blocks its thread for a while.
    HeavyCalls,
    /// After installing a snapshot, a node keeps uncommitted entries that come from a later leader than the snapshot's
    /// last entry does.
    KeepLaterTail,
    /// A replication stream measures its timeout from the last response, even if the stream has been idle since then.
    SilenceFromAnswer,
    /// A node that was removed from State cannot be elected, although its vote is still needed.
    DenyRemovedCandidate,
    /// A node keeps running although its peers report that its data directory was rolled back.
    IgnoreRollback,
}

impl Mutant {
    #[cfg(all(feature = "mutants", not(test)))]
    fn name(self) -> &'static str {
        match self {
            Mutant::AnswerBeforeFlush => "answer_before_flush",
            Mutant::ReadWithoutIndex => "read_without_index",
            Mutant::SkipQuorumCheck => "skip_quorum_check",
            Mutant::RecoverCommittedOnly => "recover_committed_only",
            Mutant::RestoreWithoutBump => "restore_without_bump",
            Mutant::StrayState => "stray_state",
            Mutant::ForgetVote => "forget_vote",
            Mutant::ForgetRequest => "forget_request",
            Mutant::ReadBeforeApplied => "read_before_applied",
            Mutant::ShortSnapshot => "short_snapshot",
            Mutant::LeaveJoint => "leave_joint",
            Mutant::WaitForCompleteArchive => "wait_for_complete_archive",
            Mutant::ArchiveBehind => "archive_behind",
            Mutant::CompleteBeforeFlush => "complete_before_flush",
            Mutant::KnownBeforePages => "known_before_pages",
            Mutant::SyncAgain => "sync_again",
            Mutant::SkipVersionGate => "skip_version_gate",
            Mutant::RaiseUnchecked => "raise_unchecked",
            Mutant::ReuseRevision => "reuse_revision",
            Mutant::UnderstateAge => "understate_age",
            Mutant::WatchGap => "watch_gap",
            Mutant::BookmarkAhead => "bookmark_ahead",
            Mutant::RestoreTakesUnsigned => "restore_takes_unsigned",
            Mutant::MarkUnread => "mark_unread",
            Mutant::OverwriteMark => "overwrite_mark",
            Mutant::OwnClock => "own_clock",
            Mutant::RefuseBlindly => "refuse_blindly",
            Mutant::HeavyCalls => "heavy_calls",
            Mutant::KeepLaterTail => "keep_later_tail",
            Mutant::SilenceFromAnswer => "silence_from_answer",
            Mutant::DenyRemovedCandidate => "deny_removed_candidate",
            Mutant::IgnoreRollback => "ignore_rollback",
        }
    }

    /// Whether this process, or a test on this thread, has injected the bug. Always false in a normal build.
    #[inline]
    #[allow(clippy::needless_bool, reason = "which checks are left depends on the features")]
    pub fn is_injected(self) -> bool {
        #[cfg(any(test, feature = "test-support"))]
        if simulated::INJECTED.get() == Some(self) {
            return true;
        }
        #[cfg(all(feature = "mutants", not(test)))]
        {
            static CHOSEN: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();
            if CHOSEN.get_or_init(|| std::env::var("REEVE_MUTANT").ok()).as_deref() == Some(self.name()) {
                return true;
            }
        }
        false
    }
}

/// Fails if a mutant is requested but this build has no mutants. The test that requested the mutant would otherwise
/// run without the bug, and prove nothing.
pub fn check(requested: Option<&str>) -> Result<(), String> {
    match requested {
        Some(name) if cfg!(not(feature = "mutants")) => Err(format!(
            "REEVE_MUTANT asks for {name}, but this program was built without mutants; build it with the \
             feature `mutants`"
        )),
        _ => Ok(()),
    }
}

/// The bug that a test injects on this thread. The simulation sets it for each task.
#[cfg(any(test, feature = "test-support"))]
pub mod simulated {
    use std::cell::Cell;

    thread_local! {
        pub static INJECTED: Cell<Option<super::Mutant>> = const { Cell::new(None) };
    }
}
