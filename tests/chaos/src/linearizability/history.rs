//! The events of a history. An event has a client's operation, its result, and the times of the call and the response.

use serde::{Deserialize, Serialize};

/// One operation of one client. All times are from one monotonic clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event<Op, Response> {
    pub client: usize,
    pub key: String,
    pub op: Op,
    #[serde(rename = "asked_ns")]
    pub sent_ns: u64,
    pub answer: Completion<Response>,
}

/// The operation's outcome, as the client saw it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Completion<Response> {
    Known {
        #[serde(rename = "said")]
        response: Response,
        at_ns: u64,
    },
    /// The operation may have taken effect at any time after it began, or never.
    Unknown,
    /// The operation certainly had no effect.
    Failed,
}

impl<Op, Response> Event<Op, Response> {
    pub fn response(&self) -> Option<&Response> {
        match &self.answer {
            Completion::Known { response, .. } => Some(response),
            Completion::Unknown | Completion::Failed => None,
        }
    }

    /// The latest time at which the operation can have taken effect.
    pub fn over_ns(&self) -> u64 {
        match self.answer {
            Completion::Known { at_ns, .. } => at_ns,
            Completion::Unknown | Completion::Failed => u64::MAX,
        }
    }
}

/// Serializes one event per line, so that a history can be checked again later.
pub fn to_lines<Op: Serialize, Response: Serialize>(
    events: &[Event<Op, Response>],
) -> serde_json::Result<String> {
    let lines: Vec<String> = events.iter().map(serde_json::to_string).collect::<Result<_, _>>()?;
    Ok(lines.join("\n"))
}
