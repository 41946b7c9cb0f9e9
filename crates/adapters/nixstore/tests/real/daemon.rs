//! Tests through the Nix daemon, as a trusted and an untrusted user.

use std::{
    collections::BTreeSet,
    fs,
    process::{Child, Stdio},
    time::{Duration, Instant},
};

use model::Release;
use nixstore::{Options, Store};
use ports::{FaultKind, ReleaseStore as _, fault::Chain, store::Progress};

use crate::{
    caches::{self, Behaviour},
    staging::{publish_related, resolve_and_stage},
    test_nix::{self, Recipe, TestNix},
    world,
};

/// A Nix daemon that is killed on drop.
pub(crate) struct Daemon(Child);

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a daemon, and returns options that use it. Wrapper scripts set `NIX_REMOTE`, because all
/// tests share the process environment. The daemon and its clients use the test's `nix.conf`.
pub(crate) fn start_daemon(nix: &TestNix, trusted: &str) -> (Daemon, Options) {
    let socket = nix.path("nix/var/nix/daemon-socket/socket");
    let mut daemon = nix.command("nix-daemon");
    daemon.args(["--option", "trusted-users", trusted]);
    let daemon =
        Daemon(daemon.stdin(Stdio::null()).stderr(Stdio::null()).spawn().expect("nix-daemon"));
    let deadline = Instant::now() + Duration::from_secs(30);
    while !socket.exists() {
        assert!(
            Instant::now() < deadline,
            "deadline has elapsed: waited 30 s for the daemon's socket"
        );
        std::thread::sleep(Duration::from_millis(10));
    }
    let bin = nix.path("bin");
    fs::create_dir_all(&bin).unwrap();
    for program in ["nix", "nix-store"] {
        let conf = nix.path("etc");
        let script = format!(
            "#!/bin/sh\nNIX_CONF_DIR={} NIX_REMOTE=daemon exec /usr/bin/env {program} \"$@\"\n",
            conf.display()
        );
        fs::write(bin.join(program), script).unwrap();
        fs::set_permissions(bin.join(program), std::os::unix::fs::PermissionsExt::from_mode(0o755))
            .unwrap();
    }
    (daemon, Options { nix_bin: Some(bin), ..world::options(nix) })
}

#[tokio::test]
async fn store_works_through_daemon() {
    let nix = TestNix::new();
    let (shared, one, two) = publish_related(&nix);
    let (_daemon, options) = start_daemon(&nix, "*");
    let store = Store::open(options).unwrap();
    let first = resolve_and_stage(&store, &one).await;
    let second = resolve_and_stage(&store, &two).await;
    nix.run("nix-store", &["--gc"]);
    store.verify(&first.id).await.expect("release should survive garbage collection");
    nix.tamper(&shared);
    store.verify(&first.id).await.expect_err("modified dependency");
    store.stage(&second, &Progress::ignored()).await.expect("restaging should succeed");
    store.verify(&first.id).await.expect("verify");
    for _ in 0..world::KEEP {
        resolve_and_stage(&store, &nix.build_into_cache(&Recipe::default())).await;
    }
    let removed = store.collect(&BTreeSet::new()).await.unwrap();
    assert_eq!(removed, [first.id, second.id]);
    assert!(!nix.is_valid(&one) && !nix.is_valid(&shared));
    let unknown_path =
        format!("{}/00000000000000000000000000000000-none", nix.store_dir().display());
    let text = format!("{:?}", store.resolve(&unknown_path).await.expect_err("unknown path"));
    assert!(text.contains("is not in any cache that this host uses"), "{text}");
}

/// Simulates a non-root agent that takes its caches and keys from `nix.conf`.
pub(crate) fn untrusted_store(nix: &TestNix, cache: &str) -> (Daemon, Store) {
    let conf = format!("substituters = {cache}\ntrusted-public-keys = {}\n", nix.key);
    fs::write(nix.path("etc/nix.conf"), conf).unwrap();
    let (daemon, options) = start_daemon(nix, "nobody");
    let options = Options { substituters: None, trusted_public_keys: None, ..options };
    (daemon, Store::open(options).unwrap())
}

/// Expects staging to fail with a transient fault, and returns the message.
async fn stage_error(store: &Store, release: &Release) -> String {
    let fault = store.stage(release, &Progress::ignored()).await.expect_err("staging should fail");
    assert_eq!(fault.kind, FaultKind::Transient, "{}", Chain(&fault));
    Chain(&fault).to_string()
}

#[tokio::test]
async fn untrusted_user_gets_accurate_cache_errors() {
    let nix = TestNix::new();
    let cache = caches::start(Behaviour::Serves(nix.path("cache")));
    let (_daemon, store) = untrusted_store(&nix, &cache);
    let path = nix.build_into_cache(&Recipe::default());
    let release = store.resolve(&path).await.expect("path should be in the cache");
    let info = nix.path(&format!("cache/{}.narinfo", test_nix::hash(&path)));
    let aside = nix.path("aside");
    fs::rename(&info, &aside).unwrap();
    let text = stage_error(&store, &release).await;
    assert!(text.contains("is not in any cache that this host uses"), "{text}");

    // The daemon has cached the miss, and ignores an untrusted user's TTL override.
    fs::rename(&aside, &info).unwrap();
    let text = stage_error(&store, &release).await;
    assert!(
        text.contains("remembers a failed lookup for up to an hour")
            && text.contains("trusted-users"),
        "{text}"
    );
    resolve_and_stage(&store, &nix.build_into_cache(&Recipe::default())).await;
}

#[tokio::test]
async fn repair_requires_trusted_user() {
    let nix = TestNix::new();
    let (_daemon, store) = untrusted_store(&nix, &nix.cache());
    let path = nix.build_into_cache(&Recipe::default());
    let release = resolve_and_stage(&store, &path).await;
    nix.tamper(&path);
    let fault = store
        .stage(&release, &Progress::ignored())
        .await
        .expect_err("staging a damaged path should fail");
    let text = Chain(&fault).to_string();
    assert_eq!(fault.kind, FaultKind::Permanent, "{text}");
    assert!(text.contains("trusted-users") && text.contains("nix-store --repair-path"), "{text}");
    nix.run("nix-store", &["--repair-path", &path, "--option", "substituters", &nix.cache()]);
    store.stage(&release, &Progress::ignored()).await.expect("stage after the repair");
}

#[tokio::test]
async fn stopped_daemon_is_a_transient_fault() {
    let nix = TestNix::new();
    let (daemon, options) = start_daemon(&nix, "*");
    let store = Store::open(options).unwrap();
    let release = resolve_and_stage(&store, &nix.build_into_cache(&Recipe::default())).await;
    drop(daemon);
    let fault =
        store.verify(&release.id).await.expect_err("verification should fail without the daemon");
    assert_eq!(fault.kind, FaultKind::Transient, "{}", Chain(&fault));
    assert!(store.staged().await.unwrap().contains(&release.id));
}
