//! The faults that the server can inject, and the rules that select which requests get a fault.

use parking_lot::Mutex;

/// A fault to inject into one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The server responds with 503 and `SlowDown`.
    Busy,
    /// The server reads `after` bytes of the request, and then hangs.
    Stall { after: usize },
    /// The server reads `after` bytes of the request, and then closes the connection.
    Cut { after: usize },
    /// The server executes the request, and closes the connection without a response.
    LoseAnswer,
    /// The server flips one bit of the response body, at the offset `byte`.
    FlipAnswer { byte: usize },
    /// The server sends `after` bytes of the response body, and then closes the connection.
    CutAnswer { after: usize },
}

/// Selects requests, and names the fault that they get.
#[derive(Clone, Debug)]
pub struct Rule {
    pub method: &'static str,
    /// A text that the request's path or query must contain.
    pub holds: &'static str,
    /// How many matching requests are served normally before the first fault is injected.
    pub skip: usize,
    pub times: usize,
    pub fault: Fault,
}

impl Rule {
    /// Applies the fault to every matching request.
    pub fn each(method: &'static str, holds: &'static str, fault: Fault) -> Rule {
        Rule { method, holds, skip: 0, times: usize::MAX, fault }
    }

    /// Applies the fault to the first `times` matching requests.
    pub fn first(times: usize, method: &'static str, holds: &'static str, fault: Fault) -> Rule {
        Rule { times, ..Rule::each(method, holds, fault) }
    }
}

#[derive(Default)]
pub(crate) struct Faults(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    rules: Vec<Rule>,
    met: usize,
    requests: Vec<String>,
}

impl Faults {
    pub(crate) fn add(&self, rule: Rule) {
        self.0.lock().rules.push(rule);
    }

    pub(crate) fn clear(&self) {
        self.0.lock().rules.clear();
    }

    /// Logs a request, and returns the fault to inject into it.
    pub(crate) fn fault_for(&self, method: &str, path: &str) -> Option<Fault> {
        let mut inner = self.0.lock();
        inner.requests.push(format!("{method} {}", path.trim_start_matches('/')));
        let fits = |rule: &&mut Rule| rule.times > 0 && rule.method == method && path.contains(rule.holds);
        let rule = inner.rules.iter_mut().find(fits)?;
        if rule.skip > 0 {
            rule.skip -= 1;
            return None;
        }
        rule.times = rule.times.saturating_sub(1);
        Some(rule.fault)
    }

    /// Counts one injected fault. The server calls this when the fault takes effect.
    pub(crate) fn meet(&self) {
        self.0.lock().met += 1;
    }

    pub(crate) fn met(&self) -> usize {
        self.0.lock().met
    }

    pub(crate) fn requests(&self) -> Vec<String> {
        self.0.lock().requests.clone()
    }
}
