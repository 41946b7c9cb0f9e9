//! Each failure mode has a distinct message, both at push time and during staging.

use std::{fs, sync::atomic::Ordering::Relaxed};

use model::Release;
use nixstore::{Options, Store};
use ports::{
    FaultKind, ReleaseStore as _,
    fault::Chain,
    store::{Progress, ResolveSourceError},
};

use crate::{
    caches::{self, Behaviour},
    test_nix::{self, Recipe, TestNix},
    world,
};

fn release(path: &str) -> Release {
    let id = path
        .rsplit('/')
        .next()
        .expect("store path should be valid")
        .parse()
        .expect("store path should be valid");
    Release {
        id,
        source: path.to_owned(),
        migrates: false,
        schema: None,
        definition: None,
        secrets: None,
    }
}

/// Expects staging to fail and leave nothing staged. Returns the fault's kind and message.
pub(crate) async fn stage_error(store: &Store, path: &str) -> (FaultKind, String) {
    let fault =
        store.stage(&release(path), &Progress::ignored()).await.expect_err("staging should fail");
    assert!(
        store.staged().await.expect("list staged releases").is_empty(),
        "a failed attempt counts as staged"
    );
    (fault.kind, Chain(&fault).to_string())
}

/// Expects the push to be rejected. Returns the problem and the advice.
pub(crate) async fn resolve_error(store: &Store, source: &str) -> (String, String) {
    match store.resolve(source).await {
        Err(ResolveSourceError::Invalid { source_name, problem, next }) => {
            assert_eq!(source_name, source);
            (problem, next)
        }
        other => panic!("{source} was {other:?}"),
    }
}

fn store_with(nix: &TestNix, change: impl FnOnce(&mut Options)) -> Store {
    let mut options = world::options(nix);
    change(&mut options);
    Store::open(options).expect("open the store")
}

pub(crate) fn assert_contains(text: &str, fragments: &[&str]) {
    for fragment in fragments {
        assert!(text.contains(fragment), "{fragment:?} is not in {text:?}");
    }
}

#[tokio::test]
async fn missing_path_fails_until_published() {
    let nix = TestNix::new();
    let second = caches::start(Behaviour::Serves(nix.path("empty")));
    let store =
        store_with(&nix, |options| options.substituters.as_mut().unwrap().push(second.clone()));
    let path = nix.build(&Recipe::default());
    nix.sign(&path, "cache-1");
    let backup = nix.path("kept");
    let backup_cache = format!("file://{}", backup.display());
    nix.run("nix", &["copy", "--to", &backup_cache, &path]);
    nix.collect_garbage();
    fs::create_dir_all(nix.path("empty")).unwrap();
    fs::write(
        nix.path("empty/nix-cache-info"),
        format!("StoreDir: {}\n", nix.store_dir().display()),
    )
    .unwrap();

    let (problem, next) = resolve_error(&store, &path).await;
    assert_contains(&problem, &["is not in any cache that this host uses", &nix.cache(), &second]);
    assert!(!problem.contains(&path), "the path is repeated: {problem}");
    assert_contains(&next, &["nix copy"]);
    let (kind, text) = stage_error(&store, &path).await;
    assert_eq!(kind, FaultKind::Transient, "{text}");
    assert_contains(
        &text,
        &["is not in any cache that this host uses", &nix.cache(), &second, "publish"],
    );

    // The miss is not cached, so the path is found right after it is published.
    nix.run("nix", &["copy", "--from", &backup_cache, "--no-check-sigs", &path]);
    nix.publish(&path);
    nix.collect_garbage();
    let resolved = store.resolve(&path).await.expect("path should be in the cache");
    store.stage(&resolved, &Progress::ignored()).await.expect("path should be in the cache");
}

#[tokio::test]
async fn missing_dependency_is_reported() {
    let nix = TestNix::new();
    let store = world::store(&nix);
    let dependency = nix.build(&Recipe::default());
    let path = nix.build(&Recipe { needs: Some(dependency.clone()), ..Recipe::default() });
    nix.sign(&path, "cache-1");
    nix.publish(&path);
    nix.collect_garbage();
    let info = format!("cache/{}.narinfo", test_nix::hash(&dependency));
    fs::remove_file(nix.path(&info)).expect("remove the narinfo file");
    let resolved = store.resolve(&path).await.expect("path should be in the cache");
    assert_eq!(resolved, release(&path));
    let (kind, text) = stage_error(&store, &path).await;
    assert_eq!(kind, FaultKind::Transient, "{text}");
    assert_contains(&text, &[&format!("{dependency} is not in any cache")]);
}

#[tokio::test]
async fn unsigned_and_untrusted_paths_have_distinct_errors() {
    let nix = TestNix::new();
    let store = world::store(&nix);
    let unsigned = nix.build(&Recipe::default());
    nix.publish(&unsigned);
    let (problem, next) = resolve_error_after_gc(&nix, &store, &unsigned).await;
    assert_contains(
        &problem,
        &["is not signed by a key that this host trusts: it has no signature", "trusts cache-1"],
    );
    assert_contains(&next, &["nix store sign"]);

    nix.new_key("stranger-1");
    let untrusted = nix.build(&Recipe::default());
    nix.sign(&untrusted, "stranger-1");
    nix.publish(&untrusted);
    let (problem, _) = resolve_error_after_gc(&nix, &store, &untrusted).await;
    assert_contains(&problem, &["it is signed by stranger-1", "trusts cache-1"]);
    for path in [&unsigned, &untrusted] {
        let (kind, text) = stage_error(&store, path).await;
        assert_eq!(kind, FaultKind::Permanent, "{text}");
        assert_contains(
            &text,
            &[path, "is not signed by a key that this host trusts", "store.trusted_public_keys"],
        );
    }
}

async fn resolve_error_after_gc(nix: &TestNix, store: &Store, path: &str) -> (String, String) {
    nix.collect_garbage();
    resolve_error(store, path).await
}

#[tokio::test]
async fn different_key_with_trusted_name_is_rejected() {
    let nix = TestNix::new();
    let store = world::store(&nix);
    // The store still trusts the original key with this name.
    nix.new_key("cache-1");
    let path = nix.build_into_cache(&Recipe::default());
    let (kind, text) = stage_error(&store, &path).await;
    assert_eq!(kind, FaultKind::Permanent, "{text}");
    assert_contains(
        &text,
        &[
            &path,
            "is not signed by a key that this host trusts",
            "a different key with the same name as a trusted key",
        ],
    );
}

#[tokio::test]
async fn closed_and_unresponsive_caches_are_reported() {
    let nix = TestNix::new();
    let path = nix.build_into_cache(&Recipe::default());
    // "ime" matches both "Timeout" and "timed out".
    for (cache, why) in
        [(caches::closed_url(), "connect"), (caches::start(Behaviour::Unresponsive), "ime")]
    {
        let store = store_with(&nix, |options| options.substituters = Some(vec![cache.clone()]));
        match store.resolve(&path).await {
            Err(ResolveSourceError::Fault(fault)) => {
                assert_contains(
                    &Chain(&fault).to_string(),
                    &["is not in any reachable cache", &cache],
                );
            }
            other => panic!("{cache} gave {other:?}"),
        }
        let (kind, text) = stage_error(&store, &path).await;
        assert_eq!(kind, FaultKind::Transient, "{text}");
        assert_contains(&text, &["is not in any reachable cache", &cache, why]);
    }
    // One reachable cache is enough.
    let both = vec![caches::closed_url(), nix.cache()];
    let store = store_with(&nix, |options| options.substituters = Some(both));
    store
        .stage(&release(&path), &Progress::ignored())
        .await
        .expect("staging should use the second cache");
}

#[tokio::test]
async fn unresponsive_cache_is_awaited_only_once() {
    let nix = TestNix::new();
    let path = nix.build_into_cache(&Recipe::default());
    let unresponsive = caches::start_with_handle(Behaviour::Unresponsive);
    let both = vec![unresponsive.address.clone(), nix.cache()];
    let store = store_with(&nix, |options| options.substituters = Some(both));
    store
        .stage(&release(&path), &Progress::ignored())
        .await
        .expect("staging should use the second cache");
    let connections = unresponsive.connections.load(Relaxed);
    assert!(
        connections <= 2,
        "{connections} connections to the unresponsive cache, expected at most 2"
    );
}

#[tokio::test]
async fn cache_going_down_does_not_block_staging() {
    let nix = TestNix::new();
    let first = caches::start_with_handle(Behaviour::Serves(nix.path("cache")));
    let both = vec![first.address.clone(), nix.cache()];
    let store = store_with(&nix, |options| options.substituters = Some(both));
    let one = nix.build_into_cache(&Recipe::default());
    let two = nix.build_into_cache(&Recipe::default());
    store.stage(&release(&one), &Progress::ignored()).await.expect("path should be in the cache");
    assert_ne!(first.connections.load(Relaxed), 0, "Nix does not know the first cache");
    first.is_down.store(true, Relaxed);
    store
        .stage(&release(&two), &Progress::ignored())
        .await
        .expect("staging should use the second cache");
}

#[tokio::test]
async fn missing_path_error_mentions_cache_access() {
    let nix = TestNix::new();
    let path = nix.build_into_cache(&Recipe::default());
    let cache = caches::start(Behaviour::Denies(nix.path("cache")));
    let store = store_with(&nix, |options| options.substituters = Some(vec![cache.clone()]));
    let (_, text) = stage_error(&store, &path).await;
    assert_contains(
        &text,
        &["is not in any cache that this host uses", &cache, "has access to the cache"],
    );
}

#[tokio::test]
async fn stalled_download_fails_and_retry_succeeds() {
    let nix = TestNix::new();
    let path = nix.build_into_cache(&Recipe { pad: 4, ..Recipe::default() });
    let behaviour = Behaviour::Stalls { folder: nix.path("cache"), after: 100_000 };
    let cache = caches::start(behaviour);
    let store = store_with(&nix, |options| options.substituters = Some(vec![cache.clone()]));
    let (kind, text) = stage_error(&store, &path).await;
    assert_eq!(kind, FaultKind::Transient, "{text}");
    assert_contains(&text, &["was interrupted", "unable to download", &cache]);
    let store = world::store(&nix);
    store.stage(&release(&path), &Progress::ignored()).await.expect("retry staging");
    store.verify(&release(&path).id).await.expect("verify");
}

#[tokio::test]
async fn low_disk_space_is_detected_before_fetch() {
    let nix = TestNix::new();
    let path = nix.build_into_cache(&Recipe { pad: 2, ..Recipe::default() });
    let store = store_with(&nix, |options| options.reserve_bytes = u64::MAX / 2);
    let (kind, text) = stage_error(&store, &path).await;
    assert_eq!(kind, FaultKind::Transient, "{text}");
    assert_contains(&text, &["of free space", "is left", "nix-collect-garbage"]);
    assert!(!nix.is_valid(&path), "it was fetched");
}

#[tokio::test]
async fn missing_or_old_nix_error_suggests_a_fix() {
    let nix = TestNix::new();
    let path = nix.build_into_cache(&Recipe::default());
    let bin = nix.path("bin");
    fs::create_dir_all(&bin).unwrap();
    let store = store_with(&nix, |options| options.nix_bin = Some(bin.clone()));
    let (kind, text) = stage_error(&store, &path).await;
    assert_eq!(kind, FaultKind::Permanent, "{text}");
    assert_contains(&text, &["there is no nix-store in", bin.to_str().unwrap(), "store.nix_bin"]);
    let message =
        nixstore::installation_problem(Some(&bin)).expect("missing Nix should be reported");
    assert_contains(&message, &["there is no nix-store in"]);

    let program = bin.join("nix-store");
    fs::write(&program, "#!/bin/sh\necho 'nix-store (Nix) 2.3.16'\n").unwrap();
    fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let (kind, text) = stage_error(&store, &path).await;
    assert_eq!(kind, FaultKind::Permanent, "{text}");
    assert_contains(&text, &["is Nix 2.3.16", "2.8"]);
    assert_contains(
        &nixstore::installation_problem(Some(&bin)).expect("old Nix should be reported"),
        &["is Nix 2.3.16"],
    );
    assert_eq!(nixstore::installation_problem(None), None, "installed Nix should be supported");
}

#[tokio::test]
async fn invalid_or_mismatched_release_is_rejected() {
    let nix = TestNix::new();
    let store = world::store(&nix);
    let folder = nix.path("plain");
    fs::create_dir_all(folder.join("share")).unwrap();
    let plain = nix.run("nix-store", &["--add", folder.to_str().unwrap()]);
    nix.publish(&plain);
    for is_local in [true, false] {
        if !is_local {
            nix.collect_garbage();
        }
        let (problem, next) = resolve_error(&store, &plain).await;
        assert_contains(&problem, &["is not a release", "bin"]);
        assert_contains(&next, &["bin/serve"]);
    }
    let path = nix.build_into_cache(&Recipe { migrate: "true".into(), ..Recipe::default() });
    let (kind, text) = stage_error(&store, &path).await;
    assert_eq!(kind, FaultKind::Permanent, "{text}");
    assert_contains(&text, &["has a bin/migrate", "without one", "push it again"]);
    let resolved = store.resolve(&path).await.expect("release should resolve");
    assert!(resolved.migrates);
    store.stage(&resolved, &Progress::ignored()).await.expect("stage with matching metadata");
}

#[tokio::test]
async fn symlinked_bin_is_followed_in_cache_and_store() {
    let nix = TestNix::new();
    let store = world::store(&nix);
    let real = nix.build(&Recipe { migrate: "true".into(), ..Recipe::default() });
    nix.sign(&real, "cache-1");
    let folder = nix.path("linked");
    fs::create_dir_all(&folder).unwrap();
    std::os::unix::fs::symlink(format!("{real}/bin"), folder.join("bin")).unwrap();
    let path = nix.run("nix-store", &["--add", folder.to_str().unwrap()]);
    // `nix-store --add` records no references, so publish the link's target separately.
    nix.publish(&real);
    nix.publish(&path);
    assert!(store.resolve(&path).await.expect("path should be in the store").migrates);
    nix.collect_garbage();
    assert!(store.resolve(&path).await.expect("path should be in the cache").migrates);
}
