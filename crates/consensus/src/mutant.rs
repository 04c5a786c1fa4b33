//! Injected bugs, which show that the tests can fail. A normal build contains none of them.
//!
//! With the feature `mutants`, `REEVE_MUTANT` names the one that a process carries.

/// What can be wrong with a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// An append counts as durable before it was flushed.
    AnswerBeforeFlush,
    /// A linearizable read asks nobody how far the group has come.
    ReadWithoutIndex,
    /// A leader takes any node that asks for the read index for a quorum.
    BelieveWitness,
    /// A recovery takes only what its folder knew to be committed.
    RecoverCommittedOnly,
    /// A restore goes on at the copy's own numbers.
    RestoreWithoutLeap,
    /// Applying changes something that it should not.
    StrayState,
    /// A vote is given before it was flushed.
    ForgetVote,
    /// A request that comes again is carried out again.
    ForgetRequest,
    /// A linearizable read does not wait until what it must see is applied.
    ReadBeforeApplied,
    /// A snapshot lacks the end of what it says it holds.
    ShortSnapshot,
    /// A change of the group that a crash left half done stays so.
    LeaveJoint,
    /// A learner waits for an archive that nobody can make whole.
    WaitForWhole,
    /// A snapshot gets its name before the archive that it rests on is on the disk.
    ArchiveBehind,
    /// An archive counts as whole while what it fetched is in memory alone.
    WholeBeforeFlush,
    /// An archive writes down that it has records before its index has them.
    KnownBeforePages,
    /// A sync of the archive that failed for want of room is tried again.
    SyncAgain,
    /// A command is written whatever the nodes know.
    SkipVersionGate,
    /// The cluster version rises without asking the others.
    RaiseAlone,
    /// The first change under a new leader has the revision of the one before it.
    ReuseRevision,
    /// A node says of its view that it is no older than this moment, whenever it last heard of the leader.
    UnderstateAge,
    /// Now and then watchers hear that there was a change, and not what it was.
    WatchGap,
    /// A bookmark says that more was delivered than was.
    BookmarkAhead,
    /// A restore believes records that nobody signed.
    RestoreTakesUnsigned,
    /// A backup counts before it was read back.
    MarkUnread,
    /// A mark is set where another one is.
    OverwriteMark,
    /// A leader writes what its own clock says, whatever the others' do.
    OwnClock,
    /// A request is refused though an earlier try of it is in the log.
    RefuseBlindly,
    /// A call keeps its thread to itself while it runs.
    HeavyCalls,
    /// Entries of a later leader than a snapshot's last stay in the log that it replaces.
    KeepLaterTail,
    /// A stream's silence counts from its last answer, however late the next request was sent.
    SilenceFromAnswer,
    /// A node that was struck off the roll cannot be elected, although its vote is still needed.
    DenyByRoll,
    /// A node that the others remember to have been further believes its data folder all the same.
    BelieveFolder,
}

impl Mutant {
    #[cfg(all(feature = "mutants", not(test)))]
    fn name(self) -> &'static str {
        match self {
            Mutant::AnswerBeforeFlush => "answer_before_flush",
            Mutant::ReadWithoutIndex => "read_without_index",
            Mutant::BelieveWitness => "believe_witness",
            Mutant::RecoverCommittedOnly => "recover_committed_only",
            Mutant::RestoreWithoutLeap => "restore_without_leap",
            Mutant::StrayState => "stray_state",
            Mutant::ForgetVote => "forget_vote",
            Mutant::ForgetRequest => "forget_request",
            Mutant::ReadBeforeApplied => "read_before_applied",
            Mutant::ShortSnapshot => "short_snapshot",
            Mutant::LeaveJoint => "leave_joint",
            Mutant::WaitForWhole => "wait_for_whole",
            Mutant::ArchiveBehind => "archive_behind",
            Mutant::WholeBeforeFlush => "whole_before_flush",
            Mutant::KnownBeforePages => "known_before_pages",
            Mutant::SyncAgain => "sync_again",
            Mutant::SkipVersionGate => "skip_version_gate",
            Mutant::RaiseAlone => "raise_alone",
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
            Mutant::DenyByRoll => "deny_by_roll",
            Mutant::BelieveFolder => "believe_folder",
        }
    }

    /// Whether this process, or a test on this thread, has injected the bug. Always false in a normal build.
    #[inline]
    pub fn is_planted(self) -> bool {
        #[cfg(any(test, feature = "test-support"))]
        if simulated::PLANTED.get() == Some(self) {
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

/// Refuses to run when a fault was asked for that this build cannot carry: a check that finds nothing would look well.
pub fn check(requested: Option<&str>) -> Result<(), String> {
    match requested {
        Some(name) if cfg!(not(feature = "mutants")) => Err(format!(
            "REEVE_MUTANT asks for {name}, and this program carries no mutants; build it with the feature `mutants`"
        )),
        _ => Ok(()),
    }
}

/// What a simulation plants, task by task.
#[cfg(any(test, feature = "test-support"))]
pub mod simulated {
    use std::cell::Cell;

    thread_local! {
        pub static PLANTED: Cell<Option<super::Mutant>> = const { Cell::new(None) };
    }
}
