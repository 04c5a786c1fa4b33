//! A single-threaded executor that runs every task of every node on a virtual clock.
//!
//! ```text
//! woken tasks ─► shuffled by the seed ─► each polled once ─► … ─► none ready ─► the clock jumps to the next timer
//! ```
//! Two runs with the same seed must be identical, but tokio's channels wake their waiters in random order. So the
//! polling order depends only on the seed and the set of woken tasks, and not on the order of the wakeups.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::mutant::Mutant;
use crate::mutant::simulated::INJECTED;
use crate::tests::sim::history::History;
use crate::tests::sim::rng::SimRng;

/// A run that reaches this number of polls is assumed to be endless.
const POLLS_MAX: u64 = 20_000_000;

/// The owner of a task: a node, its disk, or the simulation itself. `life` counts the node's starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskOwner {
    pub node: u64,
    pub life: u64,
    /// A disk's tasks keep running while its node is paused.
    pub is_disk: bool,
}

/// The owner of the tasks for the network, the clients and the faults.
pub const WORLD: TaskOwner = TaskOwner { node: 0, life: 0, is_disk: false };

thread_local! {
    static HERE: RefCell<Option<Arc<Executor>>> = const { RefCell::new(None) };
}

/// The simulation that runs on this thread.
pub fn here() -> Option<Arc<Executor>> {
    HERE.with(|here| here.borrow().clone())
}

pub fn now_ns() -> u64 {
    here().map_or(0, |core| core.inner.lock().now)
}

/// The state that all tasks of one simulation share.
pub struct Executor {
    inner: Mutex<Inner>,
    ready: Arc<Mutex<Vec<u64>>>,
    pub chance: Mutex<SimRng>,
    pub history: Mutex<History>,
    /// A bug that is injected into all nodes, or into one.
    pub mutant: Option<(Mutant, Option<u64>)>,
    /// The offset of each node's wall clock.
    pub skew_ms: Mutex<BTreeMap<u64, i64>>,
    base: Instant,
}

struct Inner {
    now: u64,
    next: u64,
    polls: u64,
    current: TaskOwner,
    tasks: BTreeMap<u64, Task>,
    timers: BTreeMap<(u64, u64), Waker>,
    /// `stopped` lists the paused nodes. `held` lists the tasks that were woken while their node was paused.
    stopped: BTreeSet<u64>,
    held: BTreeSet<u64>,
}

struct Task {
    owner: TaskOwner,
    waker: Waker,
    /// `None` while the task is being polled.
    future: Option<BoxFuture<'static, ()>>,
}

struct TaskWaker {
    task: u64,
    ready: Arc<Mutex<Vec<u64>>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.ready.lock().push(self.task);
    }
}

impl Executor {
    fn new(seed: u64, mutant: Option<(Mutant, Option<u64>)>) -> Arc<Executor> {
        Arc::new(Executor {
            inner: Mutex::new(Inner {
                now: 0,
                next: 1,
                polls: 0,
                current: WORLD,
                tasks: BTreeMap::new(),
                timers: BTreeMap::new(),
                stopped: BTreeSet::new(),
                held: BTreeSet::new(),
            }),
            ready: Arc::default(),
            chance: Mutex::new(SimRng::new(seed)),
            history: Mutex::default(),
            mutant,
            skew_ms: Mutex::default(),
            base: Instant::now(),
        })
    }

    pub fn now(&self) -> Instant {
        self.base + Duration::from_nanos(self.inner.lock().now)
    }

    pub fn polls(&self) -> u64 {
        self.inner.lock().polls
    }

    /// The owner of the task that is being polled.
    pub fn current(&self) -> TaskOwner {
        self.inner.lock().current
    }

    pub fn spawn(&self, owner: TaskOwner, future: impl Future<Output = ()> + Send + 'static) {
        let mut inner = self.inner.lock();
        let task = inner.next;
        inner.next += 1;
        let ready = self.ready.clone();
        let waker = Waker::from(Arc::new(TaskWaker { task, ready }));
        let future: Option<BoxFuture<'static, ()>> = Some(Box::pin(future));
        inner.tasks.insert(task, Task { owner, waker, future });
        drop(inner);
        self.ready.lock().push(task);
    }

    /// Drops all tasks of a node.
    pub fn kill(&self, node: u64) {
        let mut inner = self.inner.lock();
        let doomed: Vec<u64> =
            inner.tasks.iter().filter_map(|(id, task)| (task.owner.node == node).then_some(*id)).collect();
        let tasks: Vec<Task> = doomed.iter().filter_map(|id| inner.tasks.remove(id)).collect();
        inner.stopped.remove(&node);
        drop(inner);
        // Drop the tasks outside the lock, because dropping a task may wake other tasks.
        drop(tasks);
    }

    /// Pauses a node: time passes, but its tasks are not polled.
    pub fn stop(&self, node: u64) {
        self.inner.lock().stopped.insert(node);
    }

    pub fn go_on(&self, node: u64) {
        let mut inner = self.inner.lock();
        inner.stopped.remove(&node);
        let held = std::mem::take(&mut inner.held);
        self.ready.lock().extend(held);
    }

    /// Polls each woken task once. Returns false if no task had been woken.
    fn run_next(&self) -> bool {
        let mut batch = std::mem::take(&mut *self.ready.lock());
        batch.sort_unstable();
        batch.dedup();
        self.chance.lock().shuffle(&mut batch);
        for id in &batch {
            self.poll(*id);
        }
        !batch.is_empty()
    }

    fn poll(&self, id: u64) {
        let (waker, mut future) = {
            let mut inner = self.inner.lock();
            let Some(task) = inner.tasks.get_mut(&id) else {
                return;
            };
            let owner = task.owner;
            if !owner.is_disk && inner.stopped.contains(&owner.node) {
                inner.held.insert(id);
                return;
            }
            inner.polls += 1;
            inner.current = owner;
            assert!(inner.polls < POLLS_MAX, "the simulation does not end");
            let Some(task) = inner.tasks.get_mut(&id) else {
                return;
            };
            let Some(future) = task.future.take() else { return };
            (task.waker.clone(), future)
        };
        INJECTED.set(self.planted());
        let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
        INJECTED.set(None);
        let mut inner = self.inner.lock();
        inner.current = WORLD;
        match (polled, inner.tasks.get_mut(&id)) {
            (Poll::Pending, Some(task)) => task.future = Some(future),
            _ => {
                let gone = inner.tasks.remove(&id);
                drop(inner);
                drop((gone, future));
            }
        }
    }

    /// The bug to inject into the current task. A bug that is not limited to one node applies to all tasks, including
    /// the tasks that `WORLD` owns.
    fn planted(&self) -> Option<Mutant> {
        let (mutant, node) = self.mutant?;
        let is_here = node.is_none_or(|node| node == self.current().node);
        is_here.then_some(mutant)
    }

    /// Advances the clock to the next timer. Returns false if no timer is set.
    fn jump(&self) -> bool {
        let mut inner = self.inner.lock();
        let Some((at, _)) = inner.timers.first_key_value().map(|(key, _)| *key) else {
            return false;
        };
        inner.now = inner.now.max(at);
        let due = inner.timers.extract_if(..(at + 1, 0), |_, _| true);
        let due: Vec<Waker> = due.map(|(_, waker)| waker).collect();
        drop(inner);
        due.into_iter().for_each(Waker::wake);
        true
    }
}

/// Runs a future and the tasks that it spawns, until the future completes. If a task panics, the panic's message is
/// returned as the error.
pub fn run<T: Send + 'static>(
    seed: u64,
    mutant: Option<(Mutant, Option<u64>)>,
    main: impl Future<Output = T> + Send + 'static,
) -> (Result<T, String>, Arc<Executor>) {
    let core = Executor::new(seed, mutant);
    HERE.with(|here| *here.borrow_mut() = Some(core.clone()));
    let _end = ExecutorGuard(core.clone());
    let ran = catch_unwind(AssertUnwindSafe(|| run_here(&core, main)));
    let ran = ran.map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
    });
    (ran, core)
}

fn run_here<T: Send + 'static>(core: &Arc<Executor>, main: impl Future<Output = T> + Send + 'static) -> T {
    let (sender, mut receiver) = tokio::sync::oneshot::channel();
    core.spawn(WORLD, async move {
        // The receiver is gone only if the run has ended.
        let _ = sender.send(main.await);
    });
    loop {
        while core.run_next() {}
        if let Ok(done) = receiver.try_recv() {
            return done;
        }
        assert!(core.jump(), "deadlock: no task is ready and no timer is set");
    }
}

/// A guard that removes the simulation from this thread when the run ends, even if the run panics.
struct ExecutorGuard(Arc<Executor>);

impl Drop for ExecutorGuard {
    fn drop(&mut self) {
        loop {
            let tasks = std::mem::take(&mut self.0.inner.lock().tasks);
            if tasks.is_empty() {
                break;
            }
            drop(tasks);
        }
        HERE.with(|here| here.borrow_mut().take());
    }
}

/// Waits on the simulation's clock.
pub struct Sleep {
    core: Arc<Executor>,
    at: u64,
    key: Option<(u64, u64)>,
}

impl Sleep {
    pub fn until(core: Arc<Executor>, at: Instant) -> Sleep {
        let at = at.saturating_duration_since(core.base).as_nanos() as u64;
        Sleep { core, at, key: None }
    }

    fn forget(&mut self) {
        if let Some(key) = self.key.take() {
            let gone = self.core.inner.lock().timers.remove(&key);
            drop(gone);
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let core = self.core.clone();
        let mut inner = core.inner.lock();
        if inner.now >= self.at {
            drop(inner);
            self.forget();
            return Poll::Ready(());
        }
        let key = match self.key {
            Some(key) => key,
            None => {
                inner.next += 1;
                (self.at, inner.next)
            }
        };
        self.key = Some(key);
        inner.timers.insert(key, cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.forget();
    }
}
