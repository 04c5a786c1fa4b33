//! The ordered record of a run's events, on the simulated clock.

use std::fmt::Write;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::environment::executor;

#[derive(Clone, Debug, Hash)]
pub enum Event {
    /// A message between two nodes. `fate` records whether the message arrived, was lost or was refused.
    Message { from: u64, to: u64, call: &'static str, fate: &'static str },
    /// A fault, or a client's request and its result.
    Told(String),
}

/// The events of one run.
#[derive(Debug, Default)]
pub struct History(Vec<(u64, Event)>);

impl History {
    pub fn push(&mut self, at_ns: u64, event: Event) {
        self.0.push((at_ns, event));
    }

    /// Two runs with the same hash had the same events.
    pub fn hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.0.hash(&mut hasher);
        hasher.finish()
    }

    pub fn text(&self) -> String {
        let mut text = String::new();
        for (at, event) in &self.0 {
            let ms = *at as f64 / 1e6;
            let line = match event {
                Event::Message { from, to, call, fate } => format!("{from} > {to} {call}: {fate}"),
                Event::Told(message) => message.clone(),
            };
            // Writing to a `String` cannot fail.
            let _ = writeln!(text, "{ms:>12.3} {line}");
        }
        text
    }
}

/// Adds a line to the history of this thread's simulation.
pub fn tell(message: impl Into<String>) {
    note(Event::Told(message.into()));
}

pub fn note(event: Event) {
    if let Some(core) = executor::here() {
        let at = executor::now_ns();
        core.history.lock().push(at, event);
    }
}
