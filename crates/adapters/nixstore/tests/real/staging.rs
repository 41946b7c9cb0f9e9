//! Fetching, verification, repair and garbage collection.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    time::{Duration, Instant},
};

use model::{Release, ReleaseId};
use nixstore::{Options, Store};
use ports::{FaultKind, ReleaseStore as _, fault::Chain, store::Progress};

use crate::{
    caches::{self, Behaviour},
    nixery::{Nixery, Recipe},
    world,
};

pub(crate) async fn staged(store: &Store, path: &str) -> Release {
    let release = store.resolve(path).await.unwrap_or_else(|no| panic!("{path}: {no:?}"));
    store
        .stage(&release, &Progress::ignored())
        .await
        .unwrap_or_else(|fault| panic!("{path}: {}", Chain(&fault)));
    release
}

/// Publishes two releases with a shared dependency. Returns the dependency first.
pub(crate) fn related(nixery: &Nixery) -> (String, String, String) {
    let shared = nixery.build(&Recipe::default());
    let needs = Some(shared.clone());
    let one = nixery.build(&Recipe { needs: needs.clone(), ..Recipe::default() });
    let two = nixery.build(&Recipe { needs, ..Recipe::default() });
    for path in [&one, &two] {
        nixery.sign(path, "cache-1");
        nixery.publish(path);
    }
    nixery.forget();
    (shared, one, two)
}

#[tokio::test]
async fn what_is_staged_survives_a_garbage_collection_and_what_is_not_does_not() {
    let nixery = Nixery::new();
    let store = world::store(&nixery);
    let (shared, one, two) = related(&nixery);
    let release = staged(&store, &one).await;
    nixery.run("nix-store", &["--gc"]);
    assert!(nixery.is_valid(&one) && nixery.is_valid(&shared) && !nixery.is_valid(&two));
    assert_eq!(store.verify(&release.id).await.unwrap(), Path::new(&one));
    // The staged release survives reopening the store.
    assert_eq!(world::store(&nixery).staged().await.unwrap(), BTreeSet::from([release.id]));
}

#[tokio::test]
async fn what_nix_has_already_is_staged_without_a_cache_and_checked() {
    let nixery = Nixery::new();
    let mut options = world::options(&nixery);
    options.substituters = Some(vec![caches::closed()]);
    let store = Store::open(options).unwrap();
    let path = nixery.build(&Recipe::default());
    staged(&store, &path).await;
    let damaged = nixery.build(&Recipe::default());
    nixery.tamper(&damaged);
    let release = store.resolve(&damaged).await.unwrap();
    let fault = store.stage(&release, &Progress::ignored()).await.expect_err("it is not what Nix has built");
    assert_eq!(fault.kind, FaultKind::Permanent);
    let text = Chain(&fault).to_string();
    assert!(text.contains("modified outside Nix and cannot be fetched again"), "{text}");
    assert!(!store.staged().await.unwrap().contains(&release.id));
}

#[tokio::test]
async fn damage_to_what_a_release_needs_is_found_before_use_and_mended_by_staging() {
    let nixery = Nixery::new();
    let store = world::store(&nixery);
    let (shared, one, _) = related(&nixery);
    let release = staged(&store, &one).await;
    nixery.tamper(&shared);
    let fault = store.verify(&release.id).await.expect_err("what it needs was changed");
    let text = Chain(&fault).to_string();
    assert!(text.contains(&format!("its dependency {shared} was changed")), "{text}");
    assert_eq!(store.staged().await.unwrap(), BTreeSet::new(), "it counts as staged no more");
    store.stage(&release, &Progress::ignored()).await.expect("it is fetched again");
    store.verify(&release.id).await.expect("it is whole");
    // Force-delete the release.
    nixery.run("nix-store", &["--delete", "--ignore-liveness", &one]);
    let text = Chain(&store.verify(&release.id).await.expect_err("it is gone")).to_string();
    assert!(text.contains("missing from the Nix store"), "{text}");
    assert_eq!(store.staged().await.unwrap(), BTreeSet::new());
    store.stage(&release, &Progress::ignored()).await.expect("it is fetched again");
    store.verify(&release.id).await.expect("it is whole");
}

#[tokio::test]
async fn files_that_are_gone_are_damage_too() {
    let nixery = Nixery::new();
    let store = world::store(&nixery);
    let (shared, one, _) = related(&nixery);
    let release = staged(&store, &one).await;
    // Make the directories writable, so that a non-root user can delete them.
    nixery.tamper(&shared);
    fs::set_permissions(&shared, fs::Permissions::from_mode(0o755)).unwrap();
    fs::remove_dir_all(&shared).unwrap();
    let text = Chain(&store.verify(&release.id).await.expect_err("what it needs is gone")).to_string();
    assert!(text.contains(&format!("its dependency {shared} was changed")), "{text}");
    store.stage(&release, &Progress::ignored()).await.expect("it is fetched again");
    store.verify(&release.id).await.expect("it is whole");
}

#[tokio::test]
async fn an_attempt_that_is_killed_in_the_middle_is_no_harm() {
    let nixery = Nixery::new();
    let path = nixery.offer(&Recipe { pad: 8, ..Recipe::default() });
    let cache = caches::start(Behaviour::Slow { folder: nixery.path("cache"), step: 50_000 });
    let store = Store::open(Options { substituters: Some(vec![cache]), ..world::options(&nixery) }).unwrap();
    let release = store.resolve(&path).await.unwrap();
    let attempt = tokio::spawn({
        let store = store.clone();
        let release = release.clone();
        async move { store.stage(&release, &Progress::ignored()).await }
    });
    let deadline = Instant::now() + Duration::from_secs(60);
    while !Path::new(&path).join("pad").exists() && !attempt.is_finished() {
        assert!(
            Instant::now() < deadline,
            "deadline has elapsed: waited a minute until a part of {path} was there"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(!attempt.is_finished(), "it was over before it could be cut short");
    attempt.abort();
    let _ = attempt.await;
    assert_eq!(store.staged().await.unwrap(), BTreeSet::new());
    assert!(!nixery.is_valid(&path), "half of it counts as whole");
    let store = world::store(&nixery);
    store.stage(&release, &Progress::ignored()).await.expect("the next attempt works");
    store.verify(&release.id).await.expect("it is whole");
}

#[tokio::test]
async fn attempts_at_once_do_not_trip_over_each_other() {
    let nixery = Nixery::new();
    let (_, one, two) = related(&nixery);
    // Two agents share the Nix store, but have separate state directories.
    let mine = world::store(&nixery);
    let other = Store::open(Options { ..Options::of(&nixery.path("other")) }).is_ok();
    assert!(other);
    let theirs = Store::open(Options {
        roots_dir: nixery.path("other/roots"),
        cache_dir: nixery.path("other/cache"),
        ..world::options(&nixery)
    });
    let theirs = theirs.unwrap();
    let first = mine.resolve(&one).await.unwrap();
    let second = theirs.resolve(&two).await.unwrap();
    let no_progress = Progress::ignored();
    let done = tokio::join!(
        mine.stage(&first, &no_progress),
        theirs.stage(&first, &no_progress),
        mine.stage(&second, &no_progress),
        theirs.stage(&second, &no_progress),
        mine.stage(&first, &no_progress),
    );
    for result in [done.0, done.1, done.2, done.3, done.4] {
        result.expect("each of them works");
    }
    assert_eq!(mine.staged().await.unwrap(), theirs.staged().await.unwrap());
}

#[tokio::test]
async fn old_releases_go_with_what_only_they_needed() {
    let nixery = Nixery::new();
    let store = world::store(&nixery);
    let own = nixery.build(&Recipe::default());
    let shared = nixery.build(&Recipe::default());
    let paths: Vec<String> = (0..5)
        .map(|number| {
            let needs = if number == 0 { &own } else { &shared };
            nixery.build(&Recipe { needs: Some(needs.clone()), ..Recipe::default() })
        })
        .collect();
    for path in &paths {
        nixery.sign(path, "cache-1");
        nixery.publish(path);
    }
    nixery.forget();
    let mut releases = Vec::new();
    for path in &paths {
        releases.push(staged(&store, path).await.id);
    }
    // Add an unrelated GC root for the second release.
    let link = nixery.path("theirs");
    nixery.run("nix-store", &["--realise", &paths[1], "--add-root", link.to_str().unwrap()]);
    let keep = BTreeSet::from([releases[2].clone()]);
    let removed: Vec<ReleaseId> = store.collect(&keep).await.unwrap();
    assert_eq!(removed, [releases[0].clone(), releases[1].clone()]);
    let here = |path: &String| nixery.is_valid(path);
    assert!(!here(&paths[0]) && !here(&own), "what only the first one needed is here");
    assert!(here(&paths[1]) && here(&shared), "what others need is gone");
    for path in &paths[2..] {
        assert!(here(path), "{path} is gone");
    }
    assert!(!nixery.path("state/nix/roots").join(releases[1].as_str()).exists());
}

#[tokio::test]
async fn what_is_signed_covers_the_closure_and_no_other_path_passes_for_the_pushed_one() {
    let nixery = Nixery::new();
    let store = world::store(&nixery);
    let (shared, one, two) = related(&nixery);
    let release = staged(&store, &one).await;
    let hashes = store.hashes(&release.id).await.unwrap();
    assert!([&one, &shared].iter().all(|path| hashes.contains(&format!("{path} sha256:"))), "{hashes}");
    let swapped = store.stage(&Release { source: two, ..release }, &Progress::ignored()).await.unwrap_err();
    assert!(Chain(&swapped).to_string().contains("is not the path of"), "{swapped:?}");
}
