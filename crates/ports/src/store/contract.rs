//! The contract test that every [`ReleaseStore`] must pass, including the fake.
//!
//! Each implementation's test supplies a [`Fixture`], which creates the releases.

use std::{
    collections::BTreeSet,
    future::Future,
    sync::{Arc, Mutex, PoisonError},
};

use model::{Release, ReleaseId};

use super::{Progress, ReleaseStore, ResolveSourceError};
use crate::{Fault, FaultKind};

/// The test setup of a store. Initially nothing is staged.
pub trait Fixture: Sync {
    /// The store under test.
    type Store: ReleaseStore;
    /// The store under test.
    fn store(&self) -> &Self::Store;
    /// The number of releases that the store keeps. At least 2.
    fn limit(&self) -> usize;
    /// Creates a release with unique content, and returns its source.
    fn add(&self, migrates: bool) -> impl Future<Output = String> + Send;
    /// Returns a source that is not a release.
    fn not_a_release(&self) -> impl Future<Output = String> + Send;
    /// Removes the source, so that it cannot be fetched.
    fn withdraw(&self, source: &str) -> impl Future<Output = ()> + Send;
    /// Modifies the staged release without the store's knowledge.
    fn tamper(&self, release: &ReleaseId) -> impl Future<Output = ()> + Send;
}

/// Checks the whole contract.
///
/// # Panics
/// If the store violates it. The message names the violation.
pub async fn check<S: Fixture>(fixture: &S) {
    resolves(fixture).await;
    stages_and_verifies(fixture).await;
    a_failed_attempt_leaves_nothing(fixture).await;
    tampering_is_refused_and_staging_repairs_it(fixture).await;
    collects(fixture).await;
}

async fn resolves<S: Fixture>(fixture: &S) {
    let store = fixture.store();
    let one = fixture.add(false).await;
    let two = fixture.add(true).await;
    let first = resolve(fixture, &one).await;
    let again = resolve(fixture, &one).await;
    assert_eq!(first, again, "the same source is the same release");
    assert!(!first.migrates, "a release without bin/migrate migrates");
    let second = resolve(fixture, &two).await;
    assert!(second.migrates, "a release with bin/migrate does not migrate");
    assert_ne!(first.id, second.id, "two contents share an id");
    let bad = fixture.not_a_release().await;
    match store.resolve(&bad).await {
        Err(ResolveSourceError::Invalid { source_name, problem, next }) => {
            assert_eq!(source_name, bad, "another source was blamed");
            assert!(!problem.is_empty(), "the error describes no problem");
            assert!(!next.is_empty(), "the error suggests no fix");
        }
        other => panic!("{bad} was {other:?}"),
    }
    assert_eq!(staged(fixture).await, BTreeSet::new(), "resolving must not stage");
}

async fn stages_and_verifies<S: Fixture>(fixture: &S) {
    let store = fixture.store();
    let source = fixture.add(false).await;
    let release = resolve(fixture, &source).await;
    assert_permanent(store.verify(&release.id).await, "verifying an unstaged release");
    for attempt in ["the first", "the second"] {
        let reported = Arc::new(Mutex::new(None));
        let sink = reported.clone();
        let progress = Progress::new(move |so_far| {
            *sink.lock().unwrap_or_else(PoisonError::into_inner) = Some(so_far);
        });
        let done = store.stage(&release, &progress).await;
        done.unwrap_or_else(|fault| panic!("{attempt} staging: {fault:?}"));
        if let Some(last) = *reported.lock().unwrap_or_else(PoisonError::into_inner) {
            let ended = (last.paths_done, last.bytes_done) == (last.paths, last.bytes);
            assert!(ended, "{attempt} staging ended, and its last progress was {last:?}");
        }
        assert_eq!(
            staged(fixture).await,
            BTreeSet::from([release.id.clone()]),
            "after {attempt} staging"
        );
    }
    let root = store.verify(&release.id).await.expect("a staged release verifies");
    assert_eq!(store.verify(&release.id).await.expect("twice"), root, "its root moved");
    assert!(root.is_absolute(), "{} is not absolute", root.display());
    fixture.withdraw(&source).await;
    store.verify(&release.id).await.expect("a staged release does not need its source");
    store
        .stage(&release, &Progress::ignored())
        .await
        .expect("a staged release is not fetched again");
}

async fn a_failed_attempt_leaves_nothing<S: Fixture>(fixture: &S) {
    let source = fixture.add(false).await;
    let release = resolve(fixture, &source).await;
    fixture.withdraw(&source).await;
    let fault = fixture
        .store()
        .stage(&release, &Progress::ignored())
        .await
        .expect_err("a source that is gone was staged");
    assert!(!fault.attempted.is_empty(), "the fault does not name the attempted action");
    assert!(!staged(fixture).await.contains(&release.id), "a failed attempt counts as staged");
    assert_permanent(fixture.store().verify(&release.id).await, "verifying after a failed attempt");
}

async fn tampering_is_refused_and_staging_repairs_it<S: Fixture>(fixture: &S) {
    let store = fixture.store();
    let release = resolve(fixture, &fixture.add(false).await).await;
    store.stage(&release, &Progress::ignored()).await.expect("staging");
    fixture.tamper(&release.id).await;
    assert_permanent(store.verify(&release.id).await, "verifying a modified release");
    assert!(!staged(fixture).await.contains(&release.id), "a modified release counts as staged");
    store.stage(&release, &Progress::ignored()).await.expect("staging again");
    store.verify(&release.id).await.expect("a restaged release is intact");
    assert!(
        staged(fixture).await.contains(&release.id),
        "a restaged release does not count as staged"
    );
}

async fn collects<S: Fixture>(fixture: &S) {
    let store = fixture.store();
    let before = staged(fixture).await;
    let mut releases = Vec::new();
    for _ in 0..fixture.limit() + 2 {
        let release = resolve(fixture, &fixture.add(false).await).await;
        store.stage(&release, &Progress::ignored()).await.expect("staging");
        releases.push(release);
    }
    // Staging the second release again makes the third one the second oldest.
    store.stage(&releases[1], &Progress::ignored()).await.expect("staging again");
    let keep = BTreeSet::from([releases[0].id.clone()]);
    let removed = store.collect(&keep).await.expect("collecting");
    let (first, rest) = removed.split_at(before.len().min(removed.len()));
    assert_eq!(
        first.iter().cloned().collect::<BTreeSet<_>>(),
        before,
        "the oldest were not removed first"
    );
    let oldest = [releases[2].id.clone(), releases[3].id.clone()];
    assert_eq!(rest, oldest, "the least recently staged go first, but none that is kept");
    let left: BTreeSet<ReleaseId> = releases.iter().map(|release| release.id.clone()).collect();
    let left: BTreeSet<ReleaseId> = left.into_iter().filter(|id| !oldest.contains(id)).collect();
    assert_eq!(staged(fixture).await, left, "after collecting");
    assert_permanent(store.verify(&oldest[0]).await, "verifying a removed release");
    assert_eq!(
        store.collect(&keep).await.expect("collecting twice"),
        [],
        "the store was already within its limit"
    );
    let all = staged(fixture).await;
    assert_eq!(store.collect(&all).await.expect("collecting"), [], "all are kept");
    for id in &all {
        store.verify(id).await.expect("the remaining releases are intact");
    }
}

async fn resolve<S: Fixture>(fixture: &S, source: &str) -> Release {
    let release =
        fixture.store().resolve(source).await.unwrap_or_else(|error| panic!("{source}: {error:?}"));
    assert_eq!(release.source, source, "the release names another source");
    release
}

async fn staged<S: Fixture>(fixture: &S) -> BTreeSet<ReleaseId> {
    fixture.store().staged().await.expect("listing the staged releases")
}

fn assert_permanent<T: std::fmt::Debug>(result: Result<T, Fault>, action: &str) {
    match result {
        Err(fault) => assert_eq!(fault.kind, FaultKind::Permanent, "{action}: {fault:?}"),
        Ok(done) => panic!("{action} gave {done:?}"),
    }
}
