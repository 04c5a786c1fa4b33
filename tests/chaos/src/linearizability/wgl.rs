//! Wing and Gong's linearizability search with Lowe's memoisation.
//!
//! The search builds a sequential order of the operations, and places each operation as early as possible. It never
//! tries the same combination of placed operations and model state twice.

use std::collections::{BTreeMap, HashSet};
use std::fmt;

use super::{Completion, EventOf, Model};

/// The maximum number of search steps for one key.
const STEPS_MAX: u64 = 20_000_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    /// The history of one key is not linearizable.
    Not(Contradiction),
    /// The search would take too long.
    Undecided {
        key: String,
    },
}

/// Where a history contradicts itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contradiction {
    pub key: String,
    /// The longest valid order that was found.
    pub order: Vec<String>,
    /// The operations that the search could not append to `order`, although their timing allowed them to come next.
    pub stuck: Vec<String>,
}

impl fmt::Display for Contradiction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: no order explains these responses; the longest valid order found is:", self.key)?;
        let skipped = self.order.len().saturating_sub(8);
        if skipped > 0 {
            writeln!(f, "    … {skipped} earlier operations")?;
        }
        for placed in &self.order[skipped..] {
            writeln!(f, "    {placed}")?;
        }
        for stuck in &self.stuck {
            writeln!(f, "  ✗ {stuck}")?;
        }
        Ok(())
    }
}

/// Checks each key separately.
pub fn check<M: Model>(events: &[EventOf<M>]) -> Verdict {
    let mut keys: BTreeMap<&str, Vec<&EventOf<M>>> = BTreeMap::new();
    for event in events.iter().filter(|event| !matches!(event.answer, Completion::Failed)) {
        keys.entry(&event.key).or_default().push(event);
    }
    for (key, events) in keys {
        match Search::<M>::new(key, events).run() {
            Verdict::Linearizable => {}
            verdict => return verdict,
        }
    }
    Verdict::Linearizable
}

/// A call or a response in a linked list. The list holds the operations that are not yet placed in the order.
struct Node {
    op: usize,
    is_answer: bool,
    previous: usize,
    next: usize,
}

struct Search<'a, M: Model> {
    key: &'a str,
    events: Vec<&'a EventOf<M>>,
    /// A sentinel head, followed by the calls and responses in time order.
    nodes: Vec<Node>,
    /// The index of each operation's response node.
    answers: Vec<Option<usize>>,
    answers_left: usize,
}

const HEAD: usize = 0;
const END: usize = usize::MAX;

impl<'a, M: Model> Search<'a, M> {
    fn new(key: &'a str, events: Vec<&'a EventOf<M>>) -> Search<'a, M> {
        // On equal times, calls sort before responses, so that the operations count as overlapping.
        let mut moments: Vec<(u64, bool, usize)> = Vec::new();
        for (op, event) in events.iter().enumerate() {
            moments.push((event.sent_ns, false, op));
            if let Completion::Known { at_ns, .. } = event.answer {
                moments.push((at_ns, true, op));
            }
        }
        moments.sort_unstable();
        let mut answers = vec![None; events.len()];
        let head =
            Node { op: END, is_answer: false, previous: END, next: if moments.is_empty() { END } else { 1 } };
        let mut nodes = vec![head];
        for (at, (_, is_answer, op)) in moments.iter().enumerate() {
            if *is_answer {
                answers[*op] = Some(at + 1);
            }
            nodes.push(Node {
                op: *op,
                is_answer: *is_answer,
                previous: at,
                next: if at + 1 == moments.len() { END } else { at + 2 },
            });
        }
        let answers_left = answers.iter().flatten().count();
        Search { key, events, nodes, answers, answers_left }
    }

    fn run(mut self) -> Verdict {
        let mut placed = OpSet::new(self.events.len());
        let mut seen: HashSet<(OpSet, M::State)> = HashSet::new();
        let mut state = M::State::default();
        let mut order: Vec<(usize, M::State)> = Vec::new();
        let mut longest: Vec<usize> = Vec::new();
        let mut at = self.nodes[HEAD].next;
        let mut steps = 0;
        while self.answers_left > 0 {
            steps += 1;
            if steps > STEPS_MAX {
                return Verdict::Undecided { key: self.key.to_owned() };
            }
            let node = &self.nodes[at];
            if node.is_answer {
                // The search has reached the response of an operation that is not placed. The remaining calls began
                // after this response, so none of them can be placed before that operation. Backtrack.
                if order.len() > longest.len() {
                    longest = order.iter().map(|(call, _)| self.nodes[*call].op).collect();
                }
                let Some((call, before)) = order.pop() else {
                    return Verdict::Not(self.contradiction(&longest));
                };
                state = before;
                placed.take(self.nodes[call].op);
                self.put_back(call);
                at = self.nodes[call].next;
                continue;
            }
            let (op, next) = (node.op, node.next);
            let event = self.events[op];
            let after = M::step(&state, &event.op, event.response()).filter(|after| {
                let with = placed.with(op);
                seen.insert((with, after.clone()))
            });
            match after {
                Some(after) => {
                    order.push((at, std::mem::replace(&mut state, after)));
                    placed.put(op);
                    self.take_out(at);
                    at = self.nodes[HEAD].next;
                }
                None => at = next,
            }
        }
        Verdict::Linearizable
    }

    /// Removes a call and its response from the list.
    fn take_out(&mut self, call: usize) {
        self.unlink(call);
        if let Some(answer) = self.answers[self.nodes[call].op] {
            self.unlink(answer);
            self.answers_left -= 1;
        }
    }

    fn put_back(&mut self, call: usize) {
        if let Some(answer) = self.answers[self.nodes[call].op] {
            self.link(answer);
            self.answers_left += 1;
        }
        self.link(call);
    }

    fn unlink(&mut self, at: usize) {
        let (previous, next) = (self.nodes[at].previous, self.nodes[at].next);
        self.nodes[previous].next = next;
        if next != END {
            self.nodes[next].previous = previous;
        }
    }

    fn link(&mut self, at: usize) {
        let (previous, next) = (self.nodes[at].previous, self.nodes[at].next);
        self.nodes[previous].next = at;
        if next != END {
            self.nodes[next].previous = at;
        }
    }

    fn contradiction(&self, longest: &[usize]) -> Contradiction {
        let describe = |op: &usize| {
            let event = self.events[*op];
            let ms = |ns: u64| ns as f64 / 1e6;
            let (started, op, client) = (ms(event.sent_ns), &event.op, event.client);
            match &event.answer {
                Completion::Known { response, at_ns } => {
                    format!("{started:9.3} to {:9.3} ms  client {client}: {op:?} → {response:?}", ms(*at_ns))
                }
                _ => format!("{started:9.3} ms onward  client {client}: {op:?} → unknown outcome"),
            }
        };
        let is_placed = |op: &usize| longest.contains(op);
        let open = (0..self.events.len()).filter(|op| !is_placed(op));
        // The candidates for the next position are the unplaced operation that ended first, and the unplaced
        // operations that overlap it.
        let first_over = open.clone().map(|op| self.events[op].over_ns()).min().unwrap_or_default();
        let stuck = open.filter(|op| self.events[*op].sent_ns <= first_over);
        Contradiction {
            key: self.key.to_owned(),
            order: longest.iter().map(describe).collect(),
            stuck: stuck.map(|op| describe(&op)).collect(),
        }
    }
}

/// A set of operations.
#[derive(Clone, PartialEq, Eq, Hash)]
struct OpSet(Vec<u64>);

impl OpSet {
    fn new(count: usize) -> OpSet {
        OpSet(vec![0; count.div_ceil(64)])
    }

    fn put(&mut self, op: usize) {
        self.0[op / 64] |= 1 << (op % 64);
    }

    fn take(&mut self, op: usize) {
        self.0[op / 64] &= !(1 << (op % 64));
    }

    fn with(&self, op: usize) -> OpSet {
        let mut with = self.clone();
        with.put(op);
        with
    }
}
