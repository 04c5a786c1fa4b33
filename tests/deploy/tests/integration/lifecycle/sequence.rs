//! The operations, the states in which each is valid, and a sequence's text form.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context, Error, Result, ensure};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Create,
    Adopt,
    Import,
    ImportFollowing,
    Seal,
    Release,
    /// The team's own tool applies a new file through the database's old owner, and the file is pushed.
    Deploy,
    /// A new file is pushed and rolled out.
    Rollout,
    /// A backup, more rows, and a restore in place.
    Restore,
    /// A restore in place of a backup from when the tenant got its id.
    RestoreFirst,
    Undo,
    /// A restore as a copy, which goes live. The original is deleted.
    Copy,
    /// A restore as a copy, which is compared and deleted.
    TryCopy,
    /// A deletion, and then the undelete.
    Undelete,
    /// An online move to another group that Reeve runs.
    Move,
    MoveOffline,
    /// An online move to the external group.
    MoveOut,
    Failover,
    /// The loss of every machine except the external server, and the recovery from the store.
    Recover,
    /// `group upgrade`, to the newest PostgreSQL that is installed.
    Upgrade,
    /// A rehearsal of a new file, which is not pushed.
    Rehearse,
    /// Rows are deleted from the tenant but not from its twin, and `reeve repair` puts them back.
    Repair,
    /// The external group becomes one that Reeve runs, on the same server.
    TakeOver,
    /// That server goes back to the team, which releases its tenants.
    GiveBack,
}

use Operation::*;

impl Operation {
    pub const ALL: [Operation; 24] = [
        Create,
        Adopt,
        Import,
        ImportFollowing,
        Seal,
        Release,
        Deploy,
        Rollout,
        Restore,
        RestoreFirst,
        Undo,
        Copy,
        TryCopy,
        Undelete,
        Move,
        MoveOffline,
        MoveOut,
        Failover,
        Recover,
        Upgrade,
        Rehearse,
        Repair,
        TakeOver,
        GiveBack,
    ];

    /// The operations that only the long tier's sequences have. They change no state, so each fits in wherever it is valid.
    pub const LONG_ONLY: [Operation; 2] = [Rehearse, Repair];

    /// These change the external group for every sequence of a batch, so only sequences of their own have them.
    pub const TAKEOVER_ONLY: [Operation; 2] = [TakeOver, GiveBack];

    /// What a sequence can do between those two.
    pub const WHILE_TAKEN_OVER: [Operation; 8] =
        [Adopt, Deploy, Rollout, Restore, Undo, TryCopy, Rehearse, Repair];

    /// The operations that concern a whole group or the whole fleet, in the order in which a batch prefers them. In this
    /// order a batch needs only one recovery. The upgrade follows it, because a recovery covers only one major version.
    pub const BARRIERS: [Operation; 5] = [Failover, Recover, Upgrade, TakeOver, GiveBack];

    /// Whether the tenant has a new id afterwards.
    pub fn gives_new_id(self) -> bool {
        matches!(self, Create | Adopt | Import | ImportFollowing | Copy | Undelete)
    }
}

/// Where a sequence's database comes from, and its locale.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Reeve creates it, with the ICU locale `vi-VN`.
    New,
    /// It exists on the external server, with the ICU locale `vi-VN`.
    Icu,
    /// The same with `vi-VN-u-kn`, which sorts digits as numbers.
    IcuNumeric,
    /// The same with libc's `C`, in which only ASCII letters have a case.
    LibcC,
}

/// Reeve's account on the external server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Account {
    Superuser,
    /// It may create roles and databases, and replicate, as on a managed service.
    Ordinary,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// There is no database yet.
    Nothing,
    /// The database is on the external server, and is no tenant.
    Outside,
    Adopted,
    Sealed,
    /// A tenant without old logins.
    Ordinary,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Managed,
    External,
    /// Reeve has chosen the group, as it does for a copy.
    Any,
    /// The target of the upgrade, from which no move leads back.
    Upgraded,
    /// The external server, while Reeve runs it.
    TakenOver,
    /// The same server afterwards. It is in no group, so the sequence ends.
    GivenBack,
}

/// What decides which operations are valid, and which flags they need.
#[derive(Clone, Copy, Debug)]
pub struct State {
    pub stage: Stage,
    pub place: Place,
    pub can_undo: bool,
    /// Whether Reeve may keep a database that a restore has replaced.
    pub has_replaced: bool,
    pub has_recovered: bool,
    /// Whether the team's tool has applied a file since the last rollout, so that Reeve may know an older version.
    pub is_tool_ahead: bool,
}

impl State {
    pub fn new(origin: Origin) -> State {
        let stage = if origin == Origin::New { Stage::Nothing } else { Stage::Outside };
        State {
            stage,
            place: Place::External,
            can_undo: false,
            has_replaced: false,
            has_recovered: false,
            is_tool_ahead: false,
        }
    }

    pub fn is_tenant(self) -> bool {
        !matches!(self.stage, Stage::Nothing | Stage::Outside)
    }

    /// The state after an operation, or `None` if the operation is not valid.
    pub fn after(self, operation: Operation) -> Option<State> {
        let State { stage, place, .. } = self;
        let can_move = matches!(stage, Stage::Sealed | Stage::Ordinary) && place != Place::Upgraded;
        let fresh = |stage, place| State { stage, place, can_undo: false, has_replaced: false, ..self };
        let ordinary = |place| fresh(Stage::Ordinary, place);
        let (is_valid, next) = match operation {
            _ if place == Place::GivenBack => return None,
            GiveBack => (place == Place::TakenOver, fresh(Stage::Outside, Place::GivenBack)),
            _ if place == Place::TakenOver && !Operation::WHILE_TAKEN_OVER.contains(&operation) => {
                return None;
            }
            TakeOver => {
                (matches!(stage, Stage::Outside | Stage::Adopted), State { place: Place::TakenOver, ..self })
            }
            Create => (stage == Stage::Nothing, ordinary(Place::Managed)),
            Adopt => (stage == Stage::Outside, fresh(Stage::Adopted, place)),
            Import | ImportFollowing => (stage == Stage::Outside, ordinary(Place::Managed)),
            Seal => (stage == Stage::Adopted, State { stage: Stage::Sealed, ..self }),
            Release => (matches!(stage, Stage::Adopted | Stage::Sealed), fresh(Stage::Outside, place)),
            Deploy => {
                (matches!(stage, Stage::Outside | Stage::Adopted), State { is_tool_ahead: true, ..self })
            }
            Rollout => (self.is_tenant(), State { is_tool_ahead: false, ..self }),
            TryCopy | Rehearse => (self.is_tenant(), self),
            Repair => (self.is_tenant() && matches!(place, Place::Managed | Place::TakenOver), self),
            Restore | RestoreFirst => {
                (self.is_tenant(), State { can_undo: true, has_replaced: true, ..self })
            }
            Undo => (self.can_undo, State { can_undo: false, ..self }),
            Copy if place == Place::Upgraded => (true, ordinary(place)),
            Copy => (self.is_tenant(), ordinary(Place::Any)),
            Undelete => (self.is_tenant(), ordinary(place)),
            Move | MoveOffline => (can_move, ordinary(Place::Managed)),
            MoveOut => (place == Place::Managed, ordinary(Place::External)),
            Failover => (matches!(place, Place::Managed | Place::Any), self),
            Recover => {
                let has_replaced = self.has_replaced && place != Place::Managed;
                let is_valid = self.is_tenant() && place != Place::Upgraded && !self.has_recovered;
                (is_valid, State { can_undo: false, has_replaced, has_recovered: true, ..self })
            }
            Upgrade => (can_move, ordinary(Place::Upgraded)),
        };
        is_valid.then_some(next)
    }
}

/// Written as `Superuser,IcuNumeric,Adopt,Restore`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sequence {
    pub account: Account,
    pub origin: Origin,
    pub operations: Vec<Operation>,
}

impl Sequence {
    pub fn is_valid(&self) -> bool {
        self.operations.iter().try_fold(State::new(self.origin), |state, next| state.after(*next)).is_some()
    }
}

impl fmt::Display for Sequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?},{:?}", self.account, self.origin)?;
        self.operations.iter().try_for_each(|operation| write!(f, ",{operation:?}"))
    }
}

impl FromStr for Sequence {
    type Err = Error;

    fn from_str(text: &str) -> Result<Sequence> {
        let mut words = text.split(',').map(str::trim);
        let account = named(words.next().unwrap_or_default(), &[Account::Superuser, Account::Ordinary])?;
        let origins = [Origin::New, Origin::Icu, Origin::IcuNumeric, Origin::LibcC];
        let origin = named(words.next().unwrap_or_default(), &origins)?;
        let operations = words.map(|word| named(word, &Operation::ALL)).collect::<Result<_>>()?;
        let sequence = Sequence { account, origin, operations };
        ensure!(sequence.is_valid(), "an operation of {sequence} is not valid where it stands");
        Ok(sequence)
    }
}

fn named<T: Clone + fmt::Debug>(word: &str, all: &[T]) -> Result<T> {
    let found = all.iter().find(|one| format!("{one:?}") == word);
    found.cloned().with_context(|| format!("{word:?} is none of {all:?}"))
}
