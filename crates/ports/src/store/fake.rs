//! An in-memory store for tests. It passes the same contract test as the real ones, and supports
//! fault injection.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use model::{Release, ReleaseId};

use super::{Progress, ReleaseStore, ResolveSourceError};
use crate::{Fault, FaultKind};

/// A call that reached the store. Calls with a scripted failure are not recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// A source was resolved.
    Resolve(String),
    /// A release was staged.
    Stage(ReleaseId),
    /// A release was verified.
    Verify(ReleaseId),
    /// Old releases were removed.
    Collect,
}

/// An in-memory store. Clones share their state, as a restarted agent finds its old store.
#[derive(Debug, Clone)]
pub struct FakeStore {
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    limit: usize,
    sources: BTreeMap<String, Release>,
    /// The least recently staged first.
    staged: Vec<ReleaseId>,
    broken: BTreeSet<ReleaseId>,
    failures: VecDeque<FaultKind>,
    outage: Option<FaultKind>,
    calls: Vec<Call>,
}

impl FakeStore {
    /// Creates a store that has no sources, keeps `limit` releases and does not fail.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        let state = State {
            limit,
            sources: BTreeMap::new(),
            staged: Vec::new(),
            broken: BTreeSet::new(),
            failures: VecDeque::new(),
            outage: None,
            calls: Vec::new(),
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Makes the release available at its source.
    pub fn offer(&self, release: &Release) {
        self.lock().sources.insert(release.source.clone(), release.clone());
    }

    /// Makes the source unavailable.
    pub fn withdraw(&self, source: &str) {
        self.lock().sources.remove(source);
    }

    /// Marks the staged release as modified.
    pub fn tamper(&self, release: &ReleaseId) {
        self.lock().broken.insert(release.clone());
    }

    /// Makes the next calls fail with these kinds, in order and without effect.
    pub fn fail(&self, kinds: impl IntoIterator<Item = FaultKind>) {
        self.lock().failures.extend(kinds);
    }

    /// Makes every call fail with `kind`, without effect. `None` ends the outage.
    pub fn outage(&self, kind: Option<FaultKind>) {
        self.lock().outage = kind;
    }

    /// Every call that reached the store, in order.
    #[must_use]
    pub fn calls(&self) -> Vec<Call> {
        self.lock().calls.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a scripted failure, or else records the call.
    fn begin_call(
        &self,
        attempted: &str,
        call: Option<Call>,
    ) -> Result<MutexGuard<'_, State>, Fault> {
        let mut state = self.lock();
        if let Some(kind) = state.failures.pop_front().or(state.outage) {
            return Err(Fault::new(kind, attempted, "scripted failure"));
        }
        state.calls.extend(call);
        Ok(state)
    }
}

impl State {
    fn is_intact(&self, release: &ReleaseId) -> bool {
        self.staged.contains(release) && !self.broken.contains(release)
    }
}

#[async_trait::async_trait]
impl ReleaseStore for FakeStore {
    async fn resolve(&self, source: &str) -> Result<Release, ResolveSourceError> {
        let state =
            self.begin_call(&format!("resolve {source}"), Some(Call::Resolve(source.to_owned())))?;
        state.sources.get(source).cloned().ok_or_else(|| ResolveSourceError::Invalid {
            source_name: source.to_owned(),
            problem: "is not available".to_owned(),
            next: "push an available source".to_owned(),
        })
    }

    async fn stage(&self, release: &Release, _: &Progress) -> Result<(), Fault> {
        let attempted = format!("stage {} from {}", release.id, release.source);
        let mut state = self.begin_call(&attempted, Some(Call::Stage(release.id.clone())))?;
        if !state.is_intact(&release.id) {
            match state.sources.get(&release.source) {
                Some(offered) if offered.id == release.id => (),
                Some(_) => {
                    return Err(Fault::new(
                        FaultKind::Permanent,
                        attempted,
                        "it holds another release",
                    ));
                }
                None => {
                    return Err(Fault::new(FaultKind::Permanent, attempted, "it is not available"));
                }
            }
            state.broken.remove(&release.id);
        }
        state.staged.retain(|staged| *staged != release.id);
        state.staged.push(release.id.clone());
        Ok(())
    }

    async fn verify(&self, release: &ReleaseId) -> Result<PathBuf, Fault> {
        let attempted = format!("verify {release}");
        let state = self.begin_call(&attempted, Some(Call::Verify(release.clone())))?;
        if state.is_intact(release) {
            return Ok(PathBuf::from("/releases").join(release.as_str()));
        }
        let why = if state.staged.contains(release) {
            "its content was changed"
        } else {
            "it is not staged"
        };
        Err(Fault::new(FaultKind::Permanent, attempted, why))
    }

    async fn staged(&self) -> Result<BTreeSet<ReleaseId>, Fault> {
        let state = self.begin_call("list the staged releases", None)?;
        Ok(state.staged.iter().filter(|release| state.is_intact(release)).cloned().collect())
    }

    async fn collect(&self, keep: &BTreeSet<ReleaseId>) -> Result<Vec<ReleaseId>, Fault> {
        let mut state = self.begin_call("collect old releases", Some(Call::Collect))?;
        let surplus = state.staged.len().saturating_sub(state.limit);
        let removed: Vec<ReleaseId> = state
            .staged
            .iter()
            .filter(|staged| !keep.contains(staged))
            .take(surplus)
            .cloned()
            .collect();
        state.staged.retain(|staged| !removed.contains(staged));
        state.broken.retain(|broken| !removed.contains(broken));
        Ok(removed)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Poll, Waker},
    };

    use super::*;
    use crate::store::contract::{self, Fixture};

    /// The fake never blocks, so one poll is enough.
    fn poll_once<T>(future: impl Future<Output = T>) -> T {
        match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(done) => done,
            Poll::Pending => panic!("the fake should never block"),
        }
    }

    fn release(number: usize, migrates: bool) -> Release {
        let id = format!("r{number}").parse().expect("valid id");
        Release {
            id,
            source: format!("/source/{number}"),
            migrates,
            schema: None,
            definition: None,
            secrets: None,
        }
    }

    struct TestFixture {
        store: FakeStore,
        release_count: Mutex<usize>,
    }

    impl Fixture for TestFixture {
        type Store = FakeStore;
        fn store(&self) -> &FakeStore {
            &self.store
        }
        fn limit(&self) -> usize {
            3
        }
        async fn add(&self, migrates: bool) -> String {
            let mut release_count = self.release_count.lock().expect("lock poisoned");
            *release_count += 1;
            let release = release(*release_count, migrates);
            self.store.offer(&release);
            release.source
        }
        async fn not_a_release(&self) -> String {
            "/nothing".into()
        }
        async fn withdraw(&self, source: &str) {
            self.store.withdraw(source);
        }
        async fn tamper(&self, release: &ReleaseId) {
            self.store.tamper(release);
        }
    }

    #[test]
    fn obeys_the_contract() {
        poll_once(contract::check(&TestFixture {
            store: FakeStore::new(3),
            release_count: Mutex::new(0),
        }));
    }

    #[test]
    fn scripted_failure_has_no_effect() {
        let store = FakeStore::new(2);
        let release = release(1, false);
        store.offer(&release);
        store.fail([FaultKind::Throttled, FaultKind::Transient]);
        assert_eq!(
            poll_once(store.stage(&release, &Progress::ignored())).unwrap_err().kind,
            FaultKind::Throttled
        );
        match poll_once(store.resolve(&release.source)) {
            Err(ResolveSourceError::Fault(fault)) => assert_eq!(fault.kind, FaultKind::Transient),
            other => panic!("resolved as {other:?}"),
        }
        store.outage(Some(FaultKind::Permanent));
        assert_eq!(poll_once(store.staged()).unwrap_err().kind, FaultKind::Permanent);
        store.outage(None);
        assert_eq!(poll_once(store.staged()).unwrap(), BTreeSet::new());
        assert_eq!(store.calls(), []);
        poll_once(store.stage(&release, &Progress::ignored())).unwrap();
        assert_eq!(store.calls(), [Call::Stage(release.id)]);
    }

    #[test]
    fn changed_source_is_not_staged() {
        let store = FakeStore::new(2);
        let old = release(1, false);
        store.offer(&Release { source: old.source.clone(), ..release(2, false) });
        assert_eq!(
            poll_once(store.stage(&old, &Progress::ignored())).unwrap_err().kind,
            FaultKind::Permanent
        );
        assert_eq!(poll_once(store.staged()).unwrap(), BTreeSet::new());
    }
}
