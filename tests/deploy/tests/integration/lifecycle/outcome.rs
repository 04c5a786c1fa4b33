//! How a sequence has ended.

use std::collections::BTreeMap;
use std::fmt;

use super::sequence::Sequence;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// A command has failed, so nothing was compared.
    Command,
    Login,
    Write,
    Tables,
    Rows(String),
    PasswordHashes,
    SortOrder,
    CaseMapping,
    Formats,
    Setting(&'static str),
    Publications,
    History,
    Quota,
}

#[derive(Debug)]
pub struct Difference {
    pub login: &'static str,
    pub topic: Topic,
    pub twin: String,
    pub tenant: String,
}

#[derive(Debug)]
pub struct Outcome {
    /// The operations that the tenant went through, with the barriers of other sequences that touched it. If there are
    /// differences, they showed after the last one.
    pub sequence: Sequence,
    pub differences: Vec<Difference>,
}

impl Difference {
    pub fn failed_command(error: impl fmt::Display) -> Difference {
        Difference {
            login: "operator",
            topic: Topic::Command,
            twin: String::new(),
            tenant: format!("{error:#}"),
        }
    }
}

impl Outcome {
    pub fn has(&self, login: &str, topic: &Topic) -> bool {
        self.differences.iter().any(|one| one.login == login && one.topic == *topic)
    }

    pub fn fails_like(&self, other: &Outcome) -> bool {
        self.sequence.operations.last() == other.sequence.operations.last()
            && other.differences.iter().any(|one| self.has(one.login, &one.topic))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "REEVE_LIFECYCLE_REPLAY={}", self.sequence)?;
        let mut logins = BTreeMap::<_, Vec<&str>>::new();
        for Difference { login, topic, twin, tenant } in &self.differences {
            logins.entry((topic, twin, tenant)).or_default().push(login);
        }
        for ((topic, twin, tenant), logins) in logins {
            let logins = logins.join(", ");
            match topic {
                Topic::Command => write!(f, "\n  {}", tenant.trim().replace('\n', "\n  "))?,
                _ => write!(f, "\n  {topic:?}, as {logins}\n    twin:   {twin}\n    tenant: {tenant}")?,
            }
        }
        Ok(())
    }
}
