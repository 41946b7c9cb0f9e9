//! Named background tasks. One runner keeps each task's last run and last error, and ends the agent
//! if one panics.
//!
//! Work that repeats at an interval implements [`Periodic`]. Other tasks report through their
//! [`Task`].

use std::{
    any::Any,
    collections::BTreeMap,
    fmt::Display,
    panic::AssertUnwindSafe,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::{sync::watch, time::Instant};
use tracing::{error, info, warn};

use host::clock;

/// Work that runs at once, and then at an interval.
pub(crate) trait Periodic: Send + 'static {
    /// The task's name in the log and in `status`.
    const NAME: &'static str;
    /// The longest pause between two runs.
    const INTERVAL: Duration;
    /// Whether a failure needs a person, and so is logged as an error and not as a warning.
    const NEEDS_OPERATOR: bool = false;

    /// One run. The runner logs an error once, not each time it repeats.
    fn run_once(&mut self) -> impl Future<Output = Result<(), String>> + Send;
}

/// The state of one running task.
#[derive(Debug, Clone)]
pub(crate) struct TaskStatus {
    pub(crate) name: String,
    /// The time of the task's last result, or else of its start.
    pub(crate) last_run: Instant,
    /// When a run last succeeded.
    pub(crate) last_success: Option<Instant>,
    /// The error of the last run, if that failed.
    pub(crate) last_error: Option<String>,
    /// The first of the failed runs since the last success.
    failing_since: Option<Instant>,
}

impl TaskStatus {
    /// How long the task has been failing continuously.
    pub(crate) fn failing_for(&self) -> Duration {
        self.failing_since.map_or(Duration::ZERO, |since| self.last_run - since)
    }
}

/// The runner. Clones share it.
#[derive(Clone)]
pub(crate) struct Tasks {
    table: Arc<Mutex<Table>>,
    /// Setting a reason here shuts the agent down.
    failed: watch::Sender<Option<String>>,
}

/// The running tasks. Keyed by id instead of name, because a cancelled task may still exist when
/// another with the same name starts.
#[derive(Default)]
struct Table {
    next_id: u64,
    running: BTreeMap<u64, TaskStatus>,
}

impl Tasks {
    pub(crate) fn new(failed: watch::Sender<Option<String>>) -> Self {
        Self { table: Arc::default(), failed }
    }

    /// Wraps `body` as a named task, for the caller to spawn or await. A panic shuts the agent
    /// down, because restarting from the state on disk is safer than running without the task.
    pub(crate) fn run<'a, F>(&self, name: String, body: impl FnOnce(Task) -> F) -> BoxFuture<'a, ()>
    where
        F: Future<Output = ()> + Send + 'a,
    {
        let task = self.register(name.clone());
        let body = body(task.clone());
        let failed = self.failed.clone();
        Box::pin(async move {
            if let Err(panic) = AssertUnwindSafe(body).catch_unwind().await {
                failed.send_replace(Some(format!(
                    "the task {name:?} panicked: {}",
                    message(&*panic)
                )));
            }
            drop(task);
        })
    }

    /// Starts a task that has no results to record, and ends by itself.
    pub(crate) fn spawn(&self, name: &str, body: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.run(name.to_owned(), |_| body));
    }

    /// Repeats `work` until the returned future is dropped.
    pub(crate) fn repeat<P: Periodic>(&self, mut work: P) -> BoxFuture<'static, ()> {
        self.run(P::NAME.to_owned(), |task| async move {
            loop {
                let error = work.run_once().await.err();
                match (task.record(error.as_ref()), error) {
                    (Some(_), None) => info!(task = P::NAME, "a background task works again"),
                    (before, Some(error)) if before.as_ref() != Some(&error) => {
                        if P::NEEDS_OPERATOR {
                            error!(task = P::NAME, error, "a background task failed");
                        } else {
                            warn!(task = P::NAME, error, "a background task failed");
                        }
                    }
                    _ => (),
                }
                clock::tick(P::INTERVAL).await;
            }
        })
    }

    /// The status of each running task.
    pub(crate) fn statuses(&self) -> Vec<TaskStatus> {
        lock(&self.table).running.values().cloned().collect()
    }

    fn register(&self, name: String) -> Task {
        let mut table = lock(&self.table);
        let id = table.next_id;
        table.next_id += 1;
        let last_run = Instant::now();
        let status = TaskStatus {
            name,
            last_run,
            last_success: None,
            last_error: None,
            failing_since: None,
        };
        table.running.insert(id, status);
        Task(Arc::new(Registration { table: self.table.clone(), id }))
    }
}

/// A running task's handle on its status.
#[derive(Clone)]
pub(crate) struct Task(Arc<Registration>);

struct Registration {
    table: Arc<Mutex<Table>>,
    id: u64,
}

impl Task {
    /// Records the end of a run, with its error if it failed. Returns the error of the run before.
    pub(crate) fn record(&self, error: Option<impl Display>) -> Option<String> {
        let now = Instant::now();
        let error = error.map(|error| error.to_string());
        let mut table = lock(&self.0.table);
        let status = table.running.get_mut(&self.0.id)?;
        status.last_run = now;
        if error.is_none() {
            status.last_success = Some(now);
        }
        status.failing_since = error.as_ref().map(|_| status.failing_since.unwrap_or(now));
        std::mem::replace(&mut status.last_error, error)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.table).running.remove(&self.id);
    }
}

fn lock(table: &Mutex<Table>) -> MutexGuard<'_, Table> {
    table.lock().unwrap_or_else(PoisonError::into_inner)
}

fn message(panic: &(dyn Any + Send)) -> &str {
    let literal = panic.downcast_ref::<&str>().copied();
    literal.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    /// A periodic task that receives its results from the test, and signals when it is ready for
    /// the next.
    struct Scripted {
        results: mpsc::Receiver<Result<(), String>>,
        ready: mpsc::Sender<()>,
    }

    impl Periodic for Scripted {
        const NAME: &'static str = "scripted";
        const INTERVAL: Duration = Duration::from_secs(1);

        async fn run_once(&mut self) -> Result<(), String> {
            self.ready.send(()).await.unwrap();
            self.results.recv().await.unwrap()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn task_error_is_kept_until_success_or_exit() {
        let tasks = Tasks::new(watch::Sender::default());
        let (send, results) = mpsc::channel(1);
        let (ready, mut is_ready) = mpsc::channel(1);
        let running = tokio::spawn(tasks.repeat(Scripted { results, ready }));
        is_ready.recv().await;
        let mut run = async |result: Result<(), &str>| {
            tokio::time::sleep(Duration::from_secs(60)).await;
            send.send(result.map_err(str::to_owned)).await.unwrap();
            is_ready.recv().await;
            tasks.statuses().remove(0)
        };
        let first = run(Err("first")).await;
        assert_eq!((first.name.as_str(), first.failing_for()), ("scripted", Duration::ZERO));
        let second = run(Err("second")).await;
        assert_eq!(second.last_error.as_deref(), Some("second"));
        assert!(second.failing_for() >= Duration::from_secs(60));
        let third = run(Ok(())).await;
        assert!(second.last_run < third.last_run);
        assert_eq!((second.last_success, third.last_success), (None, Some(third.last_run)));
        assert_eq!((third.failing_for(), third.last_error), (Duration::ZERO, None));

        running.abort();
        running.await.unwrap_err();
        assert!(tasks.statuses().is_empty());
    }

    #[tokio::test]
    async fn detached_task_panic_stops_agent_and_names_task() {
        let (failed, mut failure) = watch::channel(None);
        Tasks::new(failed).spawn("relay", async { panic!("out of {}", "luck".to_owned()) });
        let reason = failure.wait_for(Option::is_some).await.unwrap().clone();
        assert_eq!(reason.as_deref(), Some("the task \"relay\" panicked: out of luck"));
    }
}
