//! Renews the issuing CA, and replaces the root CA in stages.
//!
//! ```text
//! roots: A ── start ─► A B ── switch ─► B A ── finish ─► B        the root listed first issues certificates
//!          ◄─ revert ──    ◄── revert ──
//! ```
//! `Cluster::root_ca_pem` is the bundle of trusted roots. This module generates no certificates or keys: they are
//! generated before a command is proposed, and arrive in the command.

use std::fmt;

use imbl::OrdSet;
use serde::{Deserialize, Serialize};

use crate::access::identity::enrollment;
use crate::access::role::Role;
use crate::cluster::version::RELEASE_0_2;
use crate::consequence::{Consequence, Kind, some_names};
use crate::ids::{Revision, Stamp, TokenId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::command::{Description, Effect, Requirement, on_fleet};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::secret::Sealed;

/// When principals or tokens block a rotation step, the refusal lists at most this many of them by name.
const NAMED_MAX: usize = 3;

/// The CA's state, except for the certificates and the issuing key, which are in `Cluster`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ca {
    /// The key of the active root, which is the root under which certificates are issued. Without this key, the
    /// registry cannot renew the issuing CA automatically.
    pub root_key: Option<Sealed>,
    pub rotation: Option<Rotation>,
    /// The revision at which the bundle of trusted roots last changed. A client that opened its watch stream before
    /// this revision received outdated roots.
    pub roots_changed: Revision,
    /// Roots that are no longer trusted. They are kept only to verify agents' records that were signed under them.
    pub retired_roots_pem: String,
}

/// An ongoing replacement of the root CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rotation {
    pub stage: Stage,
    /// When the stage began.
    pub since: Stamp,
    /// The active root, under which certificates are issued.
    pub root_pem: String,
    /// The root that is trusted but issues no certificates in this stage.
    pub other: Hierarchy,
    /// The principals that have confirmed that they use this stage's roots and issuing CA.
    pub confirmed: OrdSet<String>,
}

/// The stage that a rotation has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// Both roots are trusted, but only the old root has issued certificates.
    Trusting,
    /// Certificates are issued under the new root.
    Issuing,
    /// Certificates are issued under the old root again. Certificates from the new root may still be in use.
    Reverting,
}

/// A root and its issuing CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hierarchy {
    pub root_pem: String,
    pub root_key: Option<Sealed>,
    /// Certificates of the issuing CA and the root.
    pub issuing_chain_pem: String,
    pub issuing_key: Sealed,
}

/// The commands about the CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum CaCommand {
    Renew(Renew),
    Start(Hierarchy),
    Switch(Gate),
    Finish(Gate),
    Revert(Gate),
    /// Confirms that the actor uses the roots and the issuing CA of the stage that began at this revision.
    Confirm(Revision),
}

/// Replaces the issuing CA with another one under the same root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Renew {
    /// The issuing chain that is being replaced.
    pub replaces_pem: String,
    pub issuing_chain_pem: String,
    pub issuing_key: Sealed,
    /// If set, the registry stores this key as the root CA's key.
    pub root_key: Option<Sealed>,
}

/// The conditions under which a rotation may take its next step. A step that is taken too early locks out the
/// principals that do not yet use the current stage's roots and issuing CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Gate {
    /// The minimum duration of a stage. Several processes may share a principal, and the principal counts as confirmed
    /// as soon as one of them has caught up with the stage. This delay gives the other processes time to catch up too.
    pub settle_ms: u64,
    pub force: bool,
}

/// A principal or token that has not caught up with the current stage, and so blocks the next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Behind {
    /// An enrollment token that pins only the old root.
    EnrollmentToken {
        id: TokenId,
        role: Role,
    },
    Principal {
        id: String,
        role: Role,
    },
    /// An unused join token, which pins the currently active root.
    Token {
        name: String,
        role: Role,
        expires: Stamp,
    },
}

impl fmt::Display for Behind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Behind::Principal { id, .. } => f.write_str(id),
            Behind::EnrollmentToken { id, .. } => write!(f, "the enrollment token {id}"),
            Behind::Token { name, .. } => write!(f, "the unused join token for {name}"),
        }
    }
}

impl Ca {
    /// Whether nothing is set. An empty `Ca` is omitted when State is serialized.
    pub fn is_empty(&self) -> bool {
        *self == Ca::default()
    }
}

impl CaCommand {
    #[rustfmt::skip]
    pub(crate) fn describe(&self) -> Description<'_> {
        use crate::access::role::Action::{ChangeCluster, UseOwnIdentity};
        let forced = |gate: &Gate| if gate.force { "forced" } else { "" }.to_owned();
        match self {
            CaCommand::Renew(command) =>
                Description::new(RELEASE_0_2, "ca.renew", Requirement::ControllerOr(ChangeCluster, None), Effect::Plain)
                    .detail(move || if command.root_key.is_some() { "root key stored" } else { "" }.to_owned()),
            CaCommand::Start(_) =>
                Description::new(RELEASE_0_2, "ca.start_rotation", on_fleet(ChangeCluster), Effect::Plain),
            CaCommand::Switch(gate) =>
                Description::new(RELEASE_0_2, "ca.switch", on_fleet(ChangeCluster), Effect::Plain)
                    .detail(move || forced(gate)),
            CaCommand::Finish(gate) =>
                Description::new(RELEASE_0_2, "ca.finish_rotation", on_fleet(ChangeCluster), Effect::Plain)
                    .detail(move || forced(gate)),
            CaCommand::Revert(gate) =>
                Description::new(RELEASE_0_2, "ca.revert", on_fleet(ChangeCluster), Effect::Plain)
                    .detail(move || forced(gate)),
            CaCommand::Confirm(_) =>
                Description::new(RELEASE_0_2, "ca.confirm", on_fleet(UseOwnIdentity), Effect::Plain),
        }
    }
}

/// The active root, under which certificates are issued.
pub fn root_pem(state: &State) -> &str {
    match &state.ca.rotation {
        Some(rotation) => &rotation.root_pem,
        None => &state.cluster.root_ca_pem,
    }
}

/// The principals and tokens that have not caught up with the present stage. A principal whose certificate has expired
/// is left out, because it needs a new join token anyway. API tokens and single sign-on users are also left out,
/// because they have no certificate to renew.
pub fn behind(state: &State, now: Stamp) -> Vec<Behind> {
    let Some(rotation) = &state.ca.rotation else {
        return Vec::new();
    };
    let has_no_certificate = |id: &String| match state.certificates.get(id) {
        Some(held) => held.expires <= now,
        // A principal with an enrollment token has no certificate until its first replica enrolls.
        None => enrollment::has_token(state, id),
    };
    // API tokens have no certificate, and a single sign-on user gets a new certificate at the next sign-in.
    let principals =
        state.principals.values().filter(|known| crate::access::identity::is_enrolled(state, &known.id));
    let principals = principals
        .filter(|p| !p.revoked && !rotation.confirmed.contains(&p.id) && !has_no_certificate(&p.id));
    let principals =
        principals.map(|principal| Behind::Principal { id: principal.id.clone(), role: principal.role });
    let tokens = state.tokens.values().filter(|_| rotation.stage == Stage::Trusting);
    let tokens = tokens.filter(|token| token.spent.is_none() && token.expires > now);
    let tokens = tokens.map(|token| Behind::Token {
        name: token.name.to_string(),
        role: token.role,
        expires: token.expires,
    });
    let mut behind: Vec<Behind> = principals.chain(tokens).collect();
    if rotation.stage == Stage::Trusting {
        behind.extend(without_other_root(state, rotation));
    }
    behind
}

/// The enrollment tokens that would stop working if a CA rotation switched to its other root.
fn without_other_root(state: &State, rotation: &Rotation) -> Vec<Behind> {
    let tokens = state.identities.enrollment_tokens.iter();
    let outdated = tokens.filter(|(_, token)| !token.pins(&rotation.other.root_pem));
    let behind = outdated.filter_map(|(id, token)| {
        let role = state.principals.get(&token.principal)?.role;
        Some(Behind::EnrollmentToken { id: id.clone(), role })
    });
    behind.collect()
}

/// Who would lose access by this step of a rotation, whether or not it is forced.
pub fn consequence(state: &State, now: Stamp, command: &CaCommand) -> Option<Consequence> {
    use Stage::{Issuing, Reverting, Trusting};
    let rotation = state.ca.rotation.as_ref()?;
    let ((CaCommand::Switch(gate), Trusting | Reverting)
    | (CaCommand::Finish(gate), Issuing)
    | (CaCommand::Revert(gate), Reverting)) = (command, rotation.stage)
    else {
        return None;
    };
    let behind = behind(state, now);
    let why = match gate.settle_ms.saturating_sub(now.millis_since(rotation.since)) {
        _ if !behind.is_empty() => {
            format!(
                "this step would cut off {}; `reeve ca status` shows what each needs",
                some_names(&behind)
            )
        }
        0 => return None,
        left_ms => format!(
            "this step may cut off processes that have not checked their certificates yet; they need {} s more",
            left_ms.div_ceil(1_000)
        ),
    };
    Some(Kind::Lockout.because(why))
}

pub(crate) fn apply(
    state: &mut State,
    at: Stamp,
    actor: &str,
    command: CaCommand,
) -> Result<Change, Refusal> {
    use Stage::{Issuing, Reverting, Trusting};
    let stage = state.ca.rotation.as_ref().map(|rotation| rotation.stage);
    match (command, stage) {
        (CaCommand::Renew(command), _) => renew(state, command)?,
        (CaCommand::Confirm(began), _) => return Ok(confirm(state, actor, began)),
        (CaCommand::Start(other), None) => {
            let rotation = Rotation {
                stage: Trusting,
                since: at,
                root_pem: state.cluster.root_ca_pem.clone(),
                other,
                confirmed: OrdSet::new(),
            };
            begin_stage(state, rotation);
        }
        (CaCommand::Start(_), Some(_)) => {
            return Err(refuse("a rotation is in progress; finish or revert it first"));
        }
        (_, None) => {
            return Err(refuse("no rotation is in progress; start one with `reeve ca rotate start`"));
        }
        (CaCommand::Switch(gate), Some(Trusting | Reverting)) => {
            gate.check(state, at)?;
            swap(state, at, Issuing);
        }
        (CaCommand::Switch(_), Some(Issuing)) => {
            // Released wording. Users see: "the new root already issues certificates".
            return Err(refuse("the new root issues already; run `reeve ca rotate finish`"));
        }
        (CaCommand::Finish(gate), Some(Issuing)) | (CaCommand::Revert(gate), Some(Reverting)) => {
            gate.check(state, at)?;
            if let Some(dropped) = end(state) {
                state.ca.retired_roots_pem.push_str(&dropped.root_pem);
            }
        }
        (CaCommand::Finish(_), Some(Trusting | Reverting)) => {
            // Released wording. Users see: "the new root is not issuing certificates;".
            return Err(refuse("the new root does not issue; run `reeve ca rotate switch` first"));
        }
        // These two reverts skip the gate check, because the old root has been trusted all along.
        (CaCommand::Revert(_), Some(Issuing)) => swap(state, at, Reverting),
        (CaCommand::Revert(_), Some(Trusting)) => drop(end(state)),
    }
    Ok(Change::of(AuditResource::Ca))
}

fn refuse(why: &str) -> Refusal {
    Refusal::CaState(why.to_owned())
}

fn renew(state: &mut State, command: Renew) -> Result<(), Refusal> {
    if command.replaces_pem != state.cluster.issuing_chain_pem {
        return Err(refuse("the issuing CA has just been replaced; see `reeve ca status`"));
    }
    state.cluster.issuing_chain_pem = command.issuing_chain_pem;
    state.cluster.issuing_key = Some(command.issuing_key);
    if command.root_key.is_some() {
        state.ca.root_key = command.root_key;
    }
    Ok(())
}

fn confirm(state: &mut State, actor: &str, began: Revision) -> Change {
    let is_present_stage = state.ca.roots_changed == began;
    let rotation = state.ca.rotation.as_mut().filter(|_| is_present_stage);
    match rotation.is_some_and(|rotation| rotation.confirmed.insert(actor.to_owned()).is_none()) {
        true => Change::of(AuditResource::Ca),
        false => Change::none(),
    }
}

/// Swaps the two roots, so that the other root becomes the active root.
fn swap(state: &mut State, at: Stamp, stage: Stage) {
    let (Some(before), Some(issuing_key)) = (state.ca.rotation.clone(), state.cluster.issuing_key.clone())
    else {
        return;
    };
    let next = before.other;
    let other = Hierarchy {
        root_pem: before.root_pem,
        root_key: std::mem::replace(&mut state.ca.root_key, next.root_key),
        issuing_chain_pem: std::mem::replace(&mut state.cluster.issuing_chain_pem, next.issuing_chain_pem),
        issuing_key,
    };
    state.cluster.issuing_key = Some(next.issuing_key);
    let rotation = Rotation { stage, since: at, root_pem: next.root_pem, other, confirmed: OrdSet::new() };
    begin_stage(state, rotation);
}

fn begin_stage(state: &mut State, rotation: Rotation) {
    state.cluster.root_ca_pem = format!("{}{}", rotation.root_pem, rotation.other.root_pem);
    state.ca.roots_changed = state.revision.next();
    state.ca.rotation = Some(rotation);
}

/// Ends the rotation. Removes the inactive root from the trusted roots, and returns that root.
fn end(state: &mut State) -> Option<Hierarchy> {
    let rotation = state.ca.rotation.take()?;
    state.cluster.root_ca_pem = rotation.root_pem;
    state.ca.roots_changed = state.revision.next();
    Some(rotation.other)
}

impl Gate {
    /// Checks that every principal and token has caught up with the stage, and that the stage has lasted `settle_ms`.
    /// With `force`, the check always passes.
    pub fn check(self, state: &State, now: Stamp) -> Result<(), Refusal> {
        let Some(rotation) = state.ca.rotation.as_ref().filter(|_| !self.force) else {
            return Ok(());
        };
        let behind = behind(state, now);
        if !behind.is_empty() {
            let mut named: Vec<String> = behind.iter().take(NAMED_MAX).map(Behind::to_string).collect();
            if behind.len() > NAMED_MAX {
                named.push(format!("{} more", behind.len() - NAMED_MAX));
            }
            return Err(Refusal::CaState(format!(
                "this step would cut off {}; `reeve ca status` shows what each needs",
                named.join(", ")
            )));
        }
        match self.settle_ms.saturating_sub(now.millis_since(rotation.since)) {
            0 => Ok(()),
            left_ms => Err(Refusal::CaState(format!(
                "some processes may not have checked their certificates yet; retry in {} s",
                left_ms.div_ceil(1_000)
            ))),
        }
    }
}
