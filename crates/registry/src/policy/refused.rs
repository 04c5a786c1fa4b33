//! Writes refused calls and failed sign-ins to the audit log, and summarizes them when there are many.
//!
//! The first refusal of each kind is written at once, and starts a window of one minute. Further refusals of that kind
//! within the window are counted and written as one record.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_domain::Command;
use reeve_domain::access::policy::{PolicyCommand, RefusedCall};
use reeve_domain::access::role::Action;
use reeve_pki::network;

use super::{Caller, decide, propose};
use crate::node::context::NodeContext;

const WINDOW: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(10);
/// At most this many kinds of refusal are recorded individually for one caller in a window. All unauthenticated
/// callers count as a single caller, so that their refusals cannot crowd out the refusals of authenticated callers.
const KINDS_PER_CALLER_MAX: usize = 10;
const KINDS_MAX: usize = 100;
const WHY_CHARS_MAX: usize = 300;
const ANONYMOUS: &str = "anonymous";
/// The placeholder for the caller or the action in a summary that covers several callers or actions.
const SEVERAL: &str = "several";

/// The kinds of refusal that this node has seen in the current window, each with its number of repeats.
#[derive(Clone, Debug, Default)]
pub struct RefusalLog(Arc<Mutex<HashMap<Kind, u64>>>);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Kind {
    caller: String,
    action: &'static str,
    why: String,
    network: Option<std::net::IpAddr>,
}

impl Kind {
    fn overflow(caller: &str) -> Kind {
        Kind {
            caller: caller.to_owned(),
            action: SEVERAL,
            why: "too many kinds of refusal to list".to_owned(),
            network: None,
        }
    }
}

impl RefusalLog {
    /// Counts a refusal. If the refusal is the first of its kind, this method starts a window and returns the kind. It
    /// returns `None` for a repeat.
    fn count(&self, mut kind: Kind) -> Option<Kind> {
        let mut open = self.0.lock();
        if !open.contains_key(&kind) {
            let own = open.keys().filter(|known| known.caller == kind.caller).count();
            if own >= KINDS_PER_CALLER_MAX {
                kind = Kind::overflow(&kind.caller);
            } else if open.len() >= KINDS_MAX {
                kind = Kind::overflow(SEVERAL);
            }
        }
        if let Some(repeats) = open.get_mut(&kind) {
            *repeats += 1;
            return None;
        }
        open.insert(kind.clone(), 0);
        Some(kind)
    }

    /// Closes a window, and returns its summary if there were repeats.
    fn close(&self, kind: &Kind) -> Option<String> {
        let repeats = self.0.lock().remove(kind).filter(|repeats| *repeats > 0)?;
        Some(format!("{repeats} more within {} s: {}", WINDOW.as_secs(), kind.why))
    }
}

/// Records a refusal in the background. `caller` is a principal's id, or empty if the caller is not authenticated.
/// `action` is a fixed name such as "session.sign_in". `why` is one line without secrets.
pub fn audit_refusal(node: &NodeContext, caller: &str, address: SocketAddr, action: &'static str, why: &str) {
    let kind = Kind {
        caller: if caller.is_empty() { ANONYMOUS } else { caller }.to_owned(),
        action,
        why: why.chars().filter(|c| !c.is_control()).take(WHY_CHARS_MAX).collect(),
        network: Some(network(address.ip())),
    };
    let Some(kind) = node.refusals.count(kind) else {
        return;
    };
    let node = node.clone();
    tokio::spawn(async move {
        write(&node, &kind, address, kind.why.clone()).await;
        tokio::time::sleep(WINDOW).await;
        if let Some(summary) = node.refusals.close(&kind) {
            write(&node, &kind, address, summary).await;
        }
    });
}

/// Commits the audit record. If that fails, logs the refusal on this node instead.
async fn write(node: &NodeContext, kind: &Kind, address: SocketAddr, why: String) {
    let published = node.consensus.published();
    // Propose as this node, but with the refused caller's address. The audit record stores that address in encrypted
    // form.
    let own = Caller::new(Some(node.signer.spiffe()), None, address);
    let permit = decide(&published.state, &own, Action::UseOwnIdentity, None).ok();
    drop(published);
    if let Some(permit) = permit {
        let command = Command::Policy(PolicyCommand::RecordRefusal(RefusedCall {
            caller: kind.caller.clone(),
            action: kind.action.to_owned(),
            why: why.clone(),
        }));
        if propose(node, permit, command, TIMEOUT).await.is_ok_and(|committed| committed.outcome.is_ok()) {
            return;
        }
    }
    let (caller, action) = (kind.caller.as_str(), kind.action);
    tracing::info!(caller, %address, action, why, "a refused call could not be written to the audit log");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(caller: &str, why: usize) -> Kind {
        Kind { caller: caller.to_owned(), action: "tenant.delete", why: why.to_string(), network: None }
    }

    #[test]
    fn repeats_become_one_summary() {
        let log = RefusalLog::default();
        let opened: Vec<Kind> = (0..1_000).filter_map(|_| log.count(kind("bob", 7))).collect();
        assert_eq!(opened, [kind("bob", 7)]);
        assert_eq!(log.close(&opened[0]).unwrap(), "999 more within 60 s: 7");
        assert!(log.count(kind("bob", 7)).is_some());
        assert_eq!(log.close(&opened[0]), None);
    }

    #[test]
    fn a_flood_of_refusals_is_capped_and_other_callers_are_still_recorded() {
        let log = RefusalLog::default();
        let opened = (0..1_000).filter_map(|why| log.count(kind(ANONYMOUS, why))).count();
        assert_eq!(opened, KINDS_PER_CALLER_MAX + 1);
        assert_eq!(log.count(kind("bob", 1)), Some(kind("bob", 1)));
        assert!(log.close(&Kind::overflow(ANONYMOUS)).unwrap().starts_with("989 more"));

        let opened = (0..1_000).filter_map(|caller| log.count(kind(&caller.to_string(), 1)));
        assert_eq!(opened.collect::<Vec<_>>().pop(), Some(Kind::overflow(SEVERAL)));
        assert_eq!(log.0.lock().len(), KINDS_MAX + 1);
    }
}
