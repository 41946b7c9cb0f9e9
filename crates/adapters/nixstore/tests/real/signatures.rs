//! Recovery from a path that a cache has without a trusted signature.
//!
//! The caches are served over HTTP, because Nix remembers nothing about a `file://` cache. The
//! store is first the builder's and then the host's, so a test builds again before it signs.

use std::fs::{self, File};

use nixstore::{LocalClosure, Options, Store};
use ports::{
    FaultKind, Parcels as _,
    store::{Progress, ResolveSourceError},
};

use crate::{
    caches::{self, Behaviour},
    daemon::{start_daemon, untrusted_store},
    failures::{assert_contains, resolve_error, stage_error},
    staging::resolve_and_stage,
    test_nix::{self, Recipe, TestNix, advised_commands, path_str},
    world,
};

fn serve_cache(nix: &TestNix) -> String {
    caches::start(Behaviour::Serves(nix.path("cache")))
}

fn open_with_http_cache(nix: &TestNix, options: Options) -> Store {
    Store::open(Options { substituters: Some(vec![serve_cache(nix)]), ..options }).unwrap()
}

/// Builds a release and its dependency, which Nix lists after it. With a `pad`, each build of the
/// dependency has other contents.
fn build_shop(nix: &TestNix, pad: usize) -> (String, String) {
    let dependency = nix.build(&Recipe { name: Some("www"), pad, ..Recipe::default() });
    let needs = Some(dependency.clone());
    (nix.build(&Recipe { name: Some("shop"), needs, ..Recipe::default() }), dependency)
}

/// Publishes [`build_shop`] with a signature on the release alone, and empties the store.
fn publish_with_unsigned_dependency(nix: &TestNix, pad: usize) -> (String, String) {
    let (release, dependency) = build_shop(nix, pad);
    nix.run("nix", &["store", "sign", "-k", path_str(&nix.path("cache-1.sec")), &release]);
    nix.publish(&release);
    nix.collect_garbage();
    (release, dependency)
}

/// Runs the first two commands of the advice on a new build, and empties the store. Returns the
/// output of the second.
fn sign_as_advised(nix: &TestNix, advice: &str, pad: usize) -> String {
    let [sign, copy_signatures, ..] = advised_commands(advice)[..] else { panic!("{advice}") };
    let (release, _) = build_shop(nix, pad);
    nix.run_advised(sign, &nix.cache(), &release);
    let output = nix.run_advised(copy_signatures, &nix.cache(), &release);
    nix.collect_garbage();
    output
}

fn sign_in_cache(nix: &TestNix, release: &str) {
    nix.run_advised("nix store sign --store CACHE -r -k FILE PATH", &nix.cache(), release);
}

#[tokio::test]
async fn advice_of_refused_push_makes_it_succeed() {
    let nix = TestNix::new();
    let store = open_with_http_cache(&nix, world::options(&nix));
    let (release, _) = build_shop(&nix, 0);
    nix.publish(&release);
    nix.collect_garbage();

    let (_, advice) = resolve_error(&store, &release).await;
    sign_as_advised(&nix, &advice, 0);
    resolve_and_stage(&store, &release).await;
}

#[tokio::test]
async fn unsigned_dependency_is_named_with_working_advice() {
    let nix = TestNix::new();
    let store = open_with_http_cache(&nix, world::options(&nix));
    let (release, dependency) = publish_with_unsigned_dependency(&nix, 0);

    let (kind, text) = stage_error(&store, &release).await;
    assert_eq!(kind, FaultKind::Permanent, "{text}");
    assert_contains(&text, &[&format!("{dependency} is not signed"), "it has no signature"]);
    sign_as_advised(&nix, &text, 0);
    resolve_and_stage(&store, &release).await;
}

#[tokio::test]
async fn advice_signs_no_other_build_and_replaces_it() {
    let nix = TestNix::new();
    let store = open_with_http_cache(&nix, world::options(&nix));
    let (release, dependency) = publish_with_unsigned_dependency(&nix, 1);
    let record = nix.path(&format!("cache/{}.narinfo", test_nix::hash(&dependency)));

    let (_, advice) = stage_error(&store, &release).await;
    assert_contains(&sign_as_advised(&nix, &advice, 1), &["imported 0 signatures"]);
    assert!(!fs::read_to_string(&record).unwrap().contains("Sig:"), "another build was signed");
    stage_error(&store, &release).await;

    let [sign, _, publish] = advised_commands(&advice)[..] else { panic!("{advice}") };
    build_shop(&nix, 1);
    let own_build = fs::read(format!("{dependency}/pad")).unwrap();
    nix.run_advised(sign, &nix.cache(), &release);
    fs::remove_file(record).unwrap();
    nix.run_advised(publish, &nix.cache(), &release);
    nix.collect_garbage();
    resolve_and_stage(&store, &release).await;
    assert!(fs::read(format!("{dependency}/pad")).unwrap() == own_build);
}

#[tokio::test]
async fn repaired_cache_works_through_daemon() {
    let nix = TestNix::new();
    let (release, _) = publish_with_unsigned_dependency(&nix, 0);
    let (_daemon, options) = start_daemon(&nix, "*");
    let store = open_with_http_cache(&nix, options);

    stage_error(&store, &release).await;
    sign_in_cache(&nix, &release);
    resolve_and_stage(&store, &release).await;
}

#[tokio::test]
async fn untrusted_user_learns_that_daemon_remembers_old_signatures() {
    let nix = TestNix::new();
    let (release, dependency) = publish_with_unsigned_dependency(&nix, 0);
    let (daemon, store) = untrusted_store(&nix, &serve_cache(&nix));

    stage_error(&store, &release).await;
    sign_in_cache(&nix, &release);
    let (kind, text) = stage_error(&store, &release).await;
    assert_eq!(kind, FaultKind::Transient, "{text}");
    let setting = "narinfo-cache-positive-ttl = 0";
    assert_contains(&text, &[&format!("{dependency} is signed in its cache now"), setting]);

    drop(daemon);
    fs::remove_file(nix.path("nix/var/nix/daemon-socket/socket")).unwrap();
    let conf = nix.path("etc/nix.conf");
    fs::write(&conf, fs::read_to_string(&conf).unwrap() + setting).unwrap();
    let _restarted = start_daemon(&nix, "nobody");
    resolve_and_stage(&store, &release).await;
}

/// An upload omits the paths that a cache has, so `--nix-key` cannot repair those.
#[tokio::test]
async fn upload_names_unsigned_dependency_in_cache() {
    let nix = TestNix::new();
    let store = open_with_http_cache(&nix, world::options(&nix));
    let (release, dependency) = build_shop(&nix, 0);
    nix.publish(&dependency);
    let key = nix.path("cache-1.sec");
    let closure = LocalClosure::open(&release, Some(&key), &nix.path("client")).await.unwrap();
    let parcel = nix.path("parcel");
    let file = Box::new(File::create(&parcel).unwrap());
    closure.write_parcel(&[release], file, Progress::ignored()).await.unwrap();
    nix.collect_garbage();
    let import =
        async || store.import(&closure.id(), &[], Box::new(File::open(&parcel).unwrap())).await;

    let Err(ResolveSourceError::Invalid { problem, next, .. }) = import().await else {
        panic!("the upload should be refused");
    };
    assert_contains(&problem, &[&format!("{dependency} is not signed"), "it has no signature"]);
    build_shop(&nix, 0);
    for command in &advised_commands(&next)[..2] {
        nix.run_advised(command, &nix.cache(), &dependency);
    }
    nix.collect_garbage();
    import().await.unwrap();
}

#[tokio::test]
async fn unsigned_copy_is_not_blamed_if_another_cache_has_a_signed_one() {
    let nix = TestNix::new();
    let (release, _) = build_shop(&nix, 0);
    let unsigned = format!("file://{}?priority=1", nix.path("unsigned").display());
    nix.run("nix", &["copy", "--to", &unsigned, &release]);
    nix.sign(&release, "cache-1");
    nix.publish(&release);
    nix.collect_garbage();
    for archive in fs::read_dir(nix.path("cache/nar")).unwrap() {
        fs::write(archive.unwrap().path(), "damaged").unwrap();
    }
    let substituters = Some(vec![unsigned, nix.cache()]);
    let store = Store::open(Options { substituters, ..world::options(&nix) }).unwrap();

    let (kind, text) = stage_error(&store, &release).await;
    assert_eq!(kind, FaultKind::Transient, "{text}");
    assert!(!text.contains("this host trusts") && !text.contains("daemon"), "{text}");
}
