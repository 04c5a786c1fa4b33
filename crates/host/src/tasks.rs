//! Owns the agent's background tasks. Reports the first task that dies, and cancels all tasks at shutdown.

use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// A set of tasks. Clones share it, and dropping the last clone cancels the tasks.
#[derive(Clone)]
pub struct Tasks {
    /// `None` after [`Tasks::shut_down`].
    running: Arc<Mutex<Option<JoinSet<()>>>>,
    /// The name of the first task that died.
    dead: watch::Sender<Option<&'static str>>,
}

impl Default for Tasks {
    fn default() -> Tasks {
        Tasks { running: Arc::new(Mutex::new(Some(JoinSet::new()))), dead: watch::Sender::default() }
    }
}

impl Tasks {
    /// Starts a task that must run until the shutdown. If it returns or panics, it is reported as dead.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_on(name, task, &Handle::current());
    }

    /// Like [`Tasks::spawn`], but on another runtime.
    pub fn spawn_on(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
        runtime: &Handle,
    ) {
        let (task, dead) = (AssertUnwindSafe(task.boxed()), self.dead.clone());
        let watched = async move {
            // The panic hook has printed the message.
            let _ = task.catch_unwind().await;
            dead.send_modify(|first| *first = first.or(Some(name)));
        };
        self.add(watched, runtime);
    }

    /// Starts a job. Unlike a task, a job is allowed to end. Use this only for work that must outlive its caller.
    /// Otherwise, keep a `JoinSet` in the caller.
    pub fn spawn_job(&self, job: impl Future<Output = ()> + Send + 'static) {
        self.add(job, &Handle::current());
    }

    /// Waits until a task has died, and returns its name.
    pub async fn first_dead(&self) -> &'static str {
        let mut dead = self.dead.subscribe();
        let name = dead.wait_for(Option::is_some).await.ok().and_then(|name| *name);
        match name {
            Some(name) => name,
            None => pending().await,
        }
    }

    /// Cancels all tasks and jobs, and waits until they are dropped. Anything that is spawned afterwards is ignored.
    pub async fn shut_down(&self) {
        let running = self.running.lock().take();
        if let Some(mut running) = running {
            running.shutdown().await;
        }
    }

    fn add(&self, task: impl Future<Output = ()> + Send + 'static, runtime: &Handle) {
        if let Some(running) = self.running.lock().as_mut() {
            // Remove finished jobs. A `JoinSet` keeps them until they are joined.
            while running.try_join_next().is_some() {}
            running.spawn_on(task, runtime);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn the_first_task_that_returns_is_reported_as_dead() {
        let tasks = Tasks::default();
        tasks.spawn("runs", pending());
        tasks.spawn("returns", async {});
        assert_eq!(tasks.first_dead().await, "returns");
        tasks.spawn("returns later", async {});
        yield_now().await;
        assert_eq!(tasks.first_dead().await, "returns");
    }

    #[tokio::test]
    async fn a_task_that_panics_is_reported_as_dead() {
        let tasks = Tasks::default();
        tasks.spawn("panics", async { panic!("injected") });
        assert_eq!(tasks.first_dead().await, "panics");
    }

    #[tokio::test]
    async fn a_job_may_end() {
        let (tasks, (done, is_done)) = (Tasks::default(), oneshot::channel());
        tasks.spawn_job(async move { done.send(()).unwrap() });
        is_done.await.unwrap();
        assert_eq!(tasks.first_dead().now_or_never(), None);
    }

    #[tokio::test]
    async fn a_shutdown_cancels_all_tasks_and_reports_none_as_dead() {
        let (tasks, held) = (Tasks::default(), Arc::new(()));
        let hold = |held: Arc<()>| async move {
            let _held = held;
            pending::<()>().await
        };
        tasks.spawn("task", hold(held.clone()));
        tasks.spawn_job(hold(held.clone()));
        yield_now().await;
        assert_eq!(Arc::strong_count(&held), 3);
        tasks.shut_down().await;
        tasks.spawn("too late", hold(held.clone()));
        assert_eq!(Arc::strong_count(&held), 1);
        assert_eq!(tasks.first_dead().now_or_never(), None);
    }
}
