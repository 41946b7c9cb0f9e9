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
    test_nix::{Recipe, TestNix},
    world,
};

pub(crate) async fn resolve_and_stage(store: &Store, path: &str) -> Release {
    let release = store.resolve(path).await.unwrap_or_else(|error| panic!("{path}: {error:?}"));
    store
        .stage(&release, &Progress::ignored())
        .await
        .unwrap_or_else(|fault| panic!("{path}: {}", Chain(&fault)));
    release
}

/// Publishes two releases with a shared dependency. Returns the dependency first.
pub(crate) fn publish_related(nix: &TestNix) -> (String, String, String) {
    let shared = nix.build(&Recipe::default());
    let needs = Some(shared.clone());
    let one = nix.build(&Recipe { needs: needs.clone(), ..Recipe::default() });
    let two = nix.build(&Recipe { needs, ..Recipe::default() });
    for path in [&one, &two] {
        nix.sign(path, "cache-1");
        nix.publish(path);
    }
    nix.collect_garbage();
    (shared, one, two)
}

#[tokio::test]
async fn only_staged_paths_survive_garbage_collection() {
    let nix = TestNix::new();
    let store = world::store(&nix);
    let (shared, one, two) = publish_related(&nix);
    let release = resolve_and_stage(&store, &one).await;
    nix.run("nix-store", &["--gc"]);
    assert!(nix.is_valid(&one) && nix.is_valid(&shared) && !nix.is_valid(&two));
    assert_eq!(store.verify(&release.id).await.unwrap(), Path::new(&one));
    // The staged release survives reopening the store.
    assert_eq!(world::store(&nix).staged().await.unwrap(), BTreeSet::from([release.id]));
}

#[tokio::test]
async fn local_path_is_verified_and_needs_no_cache() {
    let nix = TestNix::new();
    let mut options = world::options(&nix);
    options.substituters = Some(vec![caches::closed_url()]);
    let store = Store::open(options).unwrap();
    let path = nix.build(&Recipe::default());
    resolve_and_stage(&store, &path).await;
    let damaged = nix.build(&Recipe::default());
    nix.tamper(&damaged);
    let release = store.resolve(&damaged).await.unwrap();
    let fault = store.stage(&release, &Progress::ignored()).await.expect_err("tampered path");
    assert_eq!(fault.kind, FaultKind::Permanent);
    let text = Chain(&fault).to_string();
    assert!(text.contains("modified outside Nix and cannot be fetched again"), "{text}");
    assert!(!store.staged().await.unwrap().contains(&release.id));
}

#[tokio::test]
async fn damaged_dependency_is_repaired_by_staging() {
    let nix = TestNix::new();
    let store = world::store(&nix);
    let (shared, one, _) = publish_related(&nix);
    let release = resolve_and_stage(&store, &one).await;
    nix.tamper(&shared);
    let fault = store.verify(&release.id).await.expect_err("modified dependency");
    let text = Chain(&fault).to_string();
    assert!(text.contains(&format!("its dependency {shared} was changed")), "{text}");
    assert_eq!(store.staged().await.unwrap(), BTreeSet::new(), "no longer staged");
    store.stage(&release, &Progress::ignored()).await.expect("restaging should succeed");
    store.verify(&release.id).await.expect("verify");
    // Force-delete the release.
    nix.run("nix-store", &["--delete", "--ignore-liveness", &one]);
    let text = Chain(
        &store.verify(&release.id).await.expect_err("deleted release should fail verification"),
    )
    .to_string();
    assert!(text.contains("missing from the Nix store"), "{text}");
    assert_eq!(store.staged().await.unwrap(), BTreeSet::new());
    store.stage(&release, &Progress::ignored()).await.expect("restaging should succeed");
    store.verify(&release.id).await.expect("verify");
}

#[tokio::test]
async fn deleted_dependency_counts_as_damage() {
    let nix = TestNix::new();
    let store = world::store(&nix);
    let (shared, one, _) = publish_related(&nix);
    let release = resolve_and_stage(&store, &one).await;
    // Make the directories writable, so that a non-root user can delete them.
    nix.tamper(&shared);
    fs::set_permissions(&shared, fs::Permissions::from_mode(0o755)).unwrap();
    fs::remove_dir_all(&shared).unwrap();
    let text = Chain(&store.verify(&release.id).await.expect_err("deleted dependency")).to_string();
    assert!(text.contains(&format!("its dependency {shared} was changed")), "{text}");
    store.stage(&release, &Progress::ignored()).await.expect("restaging should succeed");
    store.verify(&release.id).await.expect("verify");
}

#[tokio::test]
async fn aborted_staging_can_be_retried() {
    let nix = TestNix::new();
    let path = nix.build_into_cache(&Recipe { pad: 8, ..Recipe::default() });
    let cache = caches::start(Behaviour::Slow { folder: nix.path("cache"), step: 50_000 });
    let store =
        Store::open(Options { substituters: Some(vec![cache]), ..world::options(&nix) }).unwrap();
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
    assert!(!attempt.is_finished(), "staging finished before the abort");
    attempt.abort();
    let _ = attempt.await;
    assert_eq!(store.staged().await.unwrap(), BTreeSet::new());
    assert!(!nix.is_valid(&path), "a partial download is valid");
    let store = world::store(&nix);
    store.stage(&release, &Progress::ignored()).await.expect("restaging should succeed");
    store.verify(&release.id).await.expect("verify");
}

#[tokio::test]
async fn concurrent_staging_succeeds() {
    let nix = TestNix::new();
    let (_, one, two) = publish_related(&nix);
    // Two agents share the Nix store, but have separate state directories.
    let store = world::store(&nix);
    let can_open = Store::open(Options { ..Options::in_folder(&nix.path("other")) }).is_ok();
    assert!(can_open);
    let other_store = Store::open(Options {
        roots_dir: nix.path("other/roots"),
        cache_dir: nix.path("other/cache"),
        ..world::options(&nix)
    });
    let other_store = other_store.unwrap();
    let first = store.resolve(&one).await.unwrap();
    let second = other_store.resolve(&two).await.unwrap();
    let no_progress = Progress::ignored();
    let done = tokio::join!(
        store.stage(&first, &no_progress),
        other_store.stage(&first, &no_progress),
        store.stage(&second, &no_progress),
        other_store.stage(&second, &no_progress),
        store.stage(&first, &no_progress),
    );
    for result in [done.0, done.1, done.2, done.3, done.4] {
        result.expect("concurrent staging should succeed");
    }
    assert_eq!(store.staged().await.unwrap(), other_store.staged().await.unwrap());
}

#[tokio::test]
async fn collect_removes_unshared_dependencies() {
    let nix = TestNix::new();
    let store = world::store(&nix);
    let unshared = nix.build(&Recipe::default());
    let shared = nix.build(&Recipe::default());
    let paths: Vec<String> = (0..5)
        .map(|number| {
            let needs = if number == 0 { &unshared } else { &shared };
            nix.build(&Recipe { needs: Some(needs.clone()), ..Recipe::default() })
        })
        .collect();
    for path in &paths {
        nix.sign(path, "cache-1");
        nix.publish(path);
    }
    nix.collect_garbage();
    let mut releases = Vec::new();
    for path in &paths {
        releases.push(resolve_and_stage(&store, path).await.id);
    }
    // Add an unrelated GC root for the second release.
    let link = nix.path("theirs");
    nix.run("nix-store", &["--realise", &paths[1], "--add-root", link.to_str().unwrap()]);
    let keep = BTreeSet::from([releases[2].clone()]);
    let removed: Vec<ReleaseId> = store.collect(&keep).await.unwrap();
    assert_eq!(removed, [releases[0].clone(), releases[1].clone()]);
    let exists = |path: &String| nix.is_valid(path);
    assert!(!exists(&paths[0]) && !exists(&unshared), "unused paths were kept");
    assert!(exists(&paths[1]) && exists(&shared), "paths in use were removed");
    for path in &paths[2..] {
        assert!(exists(path), "{path} is gone");
    }
    assert!(!nix.path("state/nix/roots").join(releases[1].as_str()).exists());
}

#[tokio::test]
async fn hashes_cover_closure_and_source_must_match_id() {
    let nix = TestNix::new();
    let store = world::store(&nix);
    let (shared, one, two) = publish_related(&nix);
    let release = resolve_and_stage(&store, &one).await;
    let hashes = store.hashes(&release.id).await.unwrap();
    assert!(
        [&one, &shared].iter().all(|path| hashes.contains(&format!("{path} sha256:"))),
        "{hashes}"
    );
    let swapped =
        store.stage(&Release { source: two, ..release }, &Progress::ignored()).await.unwrap_err();
    assert!(Chain(&swapped).to_string().contains("is not the path of"), "{swapped:?}");
}

#[tokio::test]
async fn change_after_verification_is_found_despite_same_size_and_mtime() {
    let nix = TestNix::new();
    let store = world::store(&nix);
    let (shared, one, _) = publish_related(&nix);
    let release = resolve_and_stage(&store, &one).await;
    store.verify(&release.id).await.expect("verify");

    let file = Path::new(&shared).join("bin/serve");
    let before = fs::metadata(&file).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(&file, fs::read(&file).unwrap().to_ascii_uppercase()).unwrap();
    fs::File::open(&file).unwrap().set_modified(before.modified().unwrap()).unwrap();
    fs::set_permissions(&file, before.permissions()).unwrap();

    for _ in 0..2 {
        let fault = store.verify(&release.id).await.expect_err("modified dependency");
        assert_eq!(fault.kind, FaultKind::Permanent);
    }
}
