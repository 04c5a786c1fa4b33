//! The async runtime that this crate uses in tests. If a simulation runs on the current thread, calls go to the
//! simulation. Otherwise they go to tokio.

use std::fmt;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::FutureExt;
use openraft_rt::AsyncRuntime;
use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime, TokioWatch};

use super::executor::{self, here};
pub use super::transport::PeerTransport;
use crate::Dialer;

/// The wall-clock time at which every simulation begins.
const FIRST_DAY_MS: u64 = 1_800_000_000_000;

pub mod time {
    use super::*;
    use tokio::time::{Instant, MissedTickBehavior};

    pub fn now() -> Instant {
        here().map_or_else(Instant::now, |core| core.now())
    }

    pub enum Sleep {
        Real(Pin<Box<tokio::time::Sleep>>),
        Simulated(executor::Sleep),
    }

    impl Future for Sleep {
        type Output = ();

        fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
            match self.get_mut() {
                Sleep::Real(sleep) => sleep.poll_unpin(cx),
                Sleep::Simulated(sleep) => sleep.poll_unpin(cx),
            }
        }
    }

    pub fn sleep(long: Duration) -> Sleep {
        sleep_until(now() + long)
    }

    pub fn sleep_until(at: Instant) -> Sleep {
        match here() {
            Some(core) => Sleep::Simulated(executor::Sleep::until(core, at)),
            None => Sleep::Real(Box::pin(tokio::time::sleep_until(at))),
        }
    }

    #[derive(Debug)]
    pub struct Elapsed;

    impl fmt::Display for Elapsed {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("it took too long")
        }
    }

    pub struct Timeout<F> {
        future: Pin<Box<F>>,
        sleep: Sleep,
    }

    impl<F: Future> Future for Timeout<F> {
        type Output = Result<F::Output, Elapsed>;

        fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
            if let Poll::Ready(done) = self.future.as_mut().poll(cx) {
                return Poll::Ready(Ok(done));
            }
            self.sleep.poll_unpin(cx).map(|()| Err(Elapsed))
        }
    }

    pub fn timeout<F: Future>(long: Duration, future: F) -> Timeout<F> {
        timeout_at(now() + long, future)
    }

    pub fn timeout_at<F: Future>(at: Instant, future: F) -> Timeout<F> {
        Timeout { future: Box::pin(future), sleep: sleep_until(at) }
    }

    pub struct Interval {
        next: Instant,
        period: Duration,
    }

    pub fn interval(period: Duration) -> Interval {
        Interval { next: now(), period }
    }

    impl Interval {
        /// Only `Delay` is simulated, since this crate sets no other behaviour.
        pub fn set_missed_tick_behavior(&mut self, behaviour: MissedTickBehavior) {
            assert_eq!(behaviour, MissedTickBehavior::Delay);
        }

        pub async fn tick(&mut self) {
            sleep_until(self.next).await;
            self.next = now() + self.period;
        }
    }
}

pub enum Handle<T> {
    Real(tokio::task::JoinHandle<T>),
    Simulated(tokio::sync::oneshot::Receiver<T>),
}

/// The task was cancelled, or panicked.
#[derive(Debug)]
pub struct TaskError(bool);

impl fmt::Display for TaskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the task is gone")
    }
}

impl std::error::Error for TaskError {}

impl<T: Send + 'static> Future for Handle<T> {
    type Output = Result<T, TaskError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Handle::Real(task) => task.poll_unpin(cx).map_err(|error| TaskError(error.is_panic())),
            Handle::Simulated(task) => task.poll_unpin(cx).map_err(|_| TaskError(false)),
        }
    }
}

pub fn spawn<F>(future: F) -> Handle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let Some(core) = here() else {
        return Handle::Real(tokio::spawn(future));
    };
    let (sender, receiver) = tokio::sync::oneshot::channel();
    core.spawn(core.current(), async move {
        // Most tasks are detached, so the receiver is usually gone.
        let _ = sender.send(future.await);
    });
    Handle::Simulated(receiver)
}

/// Runs `work` on a blocking thread. In a simulation, `work` runs on the current thread instead, after a random delay.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Handle<T> {
    let Some(core) = here() else {
        return Handle::Real(tokio::task::spawn_blocking(work));
    };
    let micros = core.chance.lock().between(10..3_000);
    spawn(async move {
        time::sleep(Duration::from_micros(micros)).await;
        work()
    })
}

/// The same as `spawn_blocking`, since tests need no low-priority threads.
pub async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<T> {
    spawn_blocking(work).await.map_err(std::io::Error::other)
}

pub fn dial(dialer: &dyn Dialer, node: u64, address: &str) -> PeerTransport {
    match dialer.line(node) {
        Some(line) => PeerTransport::Memory(line),
        None => PeerTransport::Real(dialer.channel(node, address)),
    }
}

/// The simulation's true wall-clock time, without any node's skew.
pub fn true_ms() -> u64 {
    FIRST_DAY_MS + executor::now_ns() / 1_000_000
}

pub fn wall_ms() -> u64 {
    let Some(core) = here() else {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        return since.map_or(0, |since| since.as_millis() as u64);
    };
    let skew = core.skew_ms.lock().get(&core.current().node).copied();
    true_ms().saturating_add_signed(skew.unwrap_or_default())
}

type SeededRuntime = DeterministicRng<TokioRuntime>;

/// The async runtime that openraft uses in tests.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = TaskError;
    type JoinHandle<T: Send + 'static> = Handle<T>;
    type Sleep = time::Sleep;
    type Instant = SimInstant;
    type TimeoutError = time::Elapsed;
    type Timeout<R, T: Future<Output = R> + Send> = time::Timeout<T>;
    type ThreadLocalRng = <SeededRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = TokioMpsc;
    type Watch = TokioWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: Send + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Handle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        spawn(future)
    }

    fn sleep(long: Duration) -> time::Sleep {
        time::sleep(long)
    }

    fn sleep_until(deadline: SimInstant) -> time::Sleep {
        time::sleep_until(deadline.0)
    }

    fn timeout<R, F: Future<Output = R> + Send>(long: Duration, future: F) -> time::Timeout<F> {
        time::timeout(long, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: SimInstant, future: F) -> time::Timeout<F> {
        time::timeout_at(deadline.0, future)
    }

    fn is_panic(error: &TaskError) -> bool {
        error.0
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        let seed = here().map_or_else(rand::random, |core| core.chance.lock().next());
        let drawn = SeededRuntime::scope(seed, async { SeededRuntime::thread_rng() });
        drawn.now_or_never().expect("creating the random number generator never waits")
    }

    fn new(threads: usize) -> Runtime {
        Runtime(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

/// The `Instant` type for openraft. It reads the virtual clock in a simulation, and the real clock otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SimInstant(tokio::time::Instant);

impl openraft_rt::Instant for SimInstant {
    fn now() -> SimInstant {
        SimInstant(time::now())
    }

    fn checked_add(&self, long: Duration) -> Option<SimInstant> {
        self.0.checked_add(long).map(SimInstant)
    }

    fn checked_sub(&self, long: Duration) -> Option<SimInstant> {
        self.0.checked_sub(long).map(SimInstant)
    }
}

impl Add<Duration> for SimInstant {
    type Output = SimInstant;

    fn add(self, long: Duration) -> SimInstant {
        SimInstant(self.0 + long)
    }
}

impl AddAssign<Duration> for SimInstant {
    fn add_assign(&mut self, long: Duration) {
        self.0 += long;
    }
}

impl Sub<Duration> for SimInstant {
    type Output = SimInstant;

    fn sub(self, long: Duration) -> SimInstant {
        SimInstant(self.0 - long)
    }
}

impl SubAssign<Duration> for SimInstant {
    fn sub_assign(&mut self, long: Duration) {
        self.0 -= long;
    }
}

impl Sub<SimInstant> for SimInstant {
    type Output = Duration;

    fn sub(self, other: SimInstant) -> Duration {
        self.0 - other.0
    }
}
