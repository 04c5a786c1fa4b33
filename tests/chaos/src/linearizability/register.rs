//! The model of a register with read, write and compare-and-set. The register's revision grows with each change.

use serde::{Deserialize, Serialize};

use super::Model;

pub struct Register;

/// A value, and the revision of its last change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RegisterState {
    value: String,
    /// The revision of the last change, or `None` if no client has received that revision.
    changed: Option<u64>,
    /// A lower bound: every later change has a larger revision.
    after: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    Read,
    Write(String),
    /// Writes `value` only if the register last changed at revision `changed`.
    CompareAndSet {
        changed: u64,
        value: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpResult {
    Value {
        value: String,
        changed: u64,
    },
    Done {
        revision: u64,
    },
    /// The compare-and-set failed, because the register had changed.
    Stale,
}

impl RegisterState {
    /// The result that a read would return if the register had last changed at revision `changed`.
    fn read_at(&self, changed: u64) -> OpResult {
        OpResult::Value { value: self.value.clone(), changed }
    }

    fn written(&self, value: &str, revision: Option<u64>) -> Option<RegisterState> {
        let is_later = revision.is_none_or(|revision| revision > self.after);
        is_later.then(|| RegisterState {
            value: value.to_owned(),
            changed: revision,
            after: revision.unwrap_or(self.after),
        })
    }
}

impl Model for Register {
    type State = RegisterState;
    type Op = Op;
    type Response = OpResult;

    fn step(held: &RegisterState, op: &Op, response: Option<&OpResult>) -> Option<RegisterState> {
        match (op, response) {
            (Op::Read, None) => Some(held.clone()),
            (Op::Read, Some(OpResult::Value { value, changed })) => {
                let fits = match held.changed {
                    Some(known) => known == *changed,
                    None => *changed > held.after || held.after == 0,
                };
                (fits && *value == held.value).then(|| RegisterState {
                    changed: Some(*changed),
                    after: *changed,
                    ..held.clone()
                })
            }
            (Op::Write(value), None) => held.written(value, None),
            (Op::Write(value), Some(OpResult::Done { revision })) => held.written(value, Some(*revision)),
            (Op::CompareAndSet { changed, value }, None) => match held.changed {
                Some(known) if known != *changed => Some(held.clone()),
                _ => held.written(value, None),
            },
            (Op::CompareAndSet { changed, value }, Some(OpResult::Done { revision })) => {
                let known = Register::step(held, &Op::Read, Some(&held.read_at(*changed)))?;
                known.written(value, Some(*revision))
            }
            (Op::CompareAndSet { changed, .. }, Some(OpResult::Stale)) => {
                (held.changed != Some(*changed)).then(|| held.clone())
            }
            _ => None,
        }
    }
}
