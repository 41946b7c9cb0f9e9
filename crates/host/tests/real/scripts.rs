//! Script releases.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::Cursor,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    time::Duration,
};

use dirstore::LocalRelease;
use host::store::sources;
use model::{ServiceName, system::ledger::Ledger};
use ports::{
    ReleaseStore as _,
    store::{Progress, Target},
};

use crate::{
    site::{TestHost, assert_fails, signature_rule},
    test_nix::{TestNix, path_str},
};

const SCRIPT: &str = "system.kind = 'script'";

fn release(nix: &TestNix, name: &str, programs: &[&str]) -> String {
    let root = nix.path(name);
    fs::create_dir_all(root.join("bin")).unwrap();
    for program in programs {
        let script = format!("#!/bin/sh\n# {name}\n");
        atomicfile::replace(&root.join("bin").join(program), script.as_bytes(), 0o755).unwrap();
    }
    path_str(&root).to_owned()
}

#[tokio::test]
async fn script_release_is_private_never_migrates_and_is_repaired() {
    let nix = TestNix::new();
    let host = TestHost::new(&nix, SCRIPT);
    let source = release(&nix, "one", &["apply", "migrate"]);
    fs::write(nix.path("one/deployinator.toml"), "not a manifest").unwrap();
    let release = host.resolve(&source).await;
    assert!(!release.migrates && release.schema.is_none());
    let root = host.system().root(&host.stage(&release).await.unwrap().unwrap());
    assert_eq!(fs::metadata(root.parent().unwrap()).unwrap().permissions().mode() & 0o777, 0o700);
    assert_fails(
        sources::check(&host.settings, &"web".parse().unwrap(), path_str(&root), false),
        "only root",
    );

    let apply = root.join("bin/apply");
    nix.run("chmod", &["-R", "u+w", path_str(&root)]);
    fs::write(&apply, "changed").unwrap();
    host.system().verify(&release).await.unwrap();
    assert_eq!(fs::read_to_string(apply).unwrap(), "#!/bin/sh\n# one\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn packed_releases_are_uploaded_only_to_their_own_kind_of_store() {
    let nix = TestNix::new();
    let host = TestHost::new(&nix, SCRIPT);
    let archive = nix.path("one.tar.zst");
    let system = release(&nix, "one", &["apply"]);
    let service = release(&nix, "web", &["serve"]);
    dirstore::pack(Path::new(&system), &|_, _| true, File::create(&archive).unwrap(), drop)
        .unwrap();
    let upload = async |path: &Path, target| {
        let unpacked = nix.path("home/release");
        atomicfile::remove_tree(&unpacked).expect("the test owns this folder");
        let local = atomicfile::blocking(|| match path.is_file() {
            true => LocalRelease::from_file(path, &unpacked, target, &Default::default(), drop),
            false => LocalRelease::from_directory(path, &|_, _| true, target, drop),
        })?;
        let mut parcel = Vec::new();
        local.write_parcel(None, &mut parcel, drop)?;
        host.store()
            .parcels()
            .import(&local.id(), &[], Box::new(Cursor::new(parcel)))
            .await?
            .release
    };
    let uploaded = upload(&archive, Target::System).await.unwrap();
    assert_eq!(
        host.stage(&uploaded).await.unwrap().unwrap(),
        host.resolve(&system).await.id.as_str()
    );
    assert_fails(upload(&archive, Target::Service).await, "for `deployinator system push PATH`");
    assert_fails(upload(Path::new(&service), Target::Service).await, "for `deployinator push`");
    assert_fails(upload(&nix.path("web/bin/serve"), Target::System).await, "a single executable");
    assert_fails(host.store().resolve(&service).await, "for `deployinator push`");
}

#[tokio::test]
async fn new_rules_apply_only_to_releases_that_have_not_run() {
    let nix = TestNix::new();
    let host = TestHost::new(&nix, SCRIPT);
    let old = release(&nix, "old", &["apply"]);
    let other = release(&nix, "other", &["apply"]);
    let old = host.resolve(&old).await;
    let other = host.resolve(&other).await;
    for release in [&old, &other] {
        host.stage(release).await.unwrap();
    }
    let rules = format!("{SCRIPT}\nsystem.sources = ['upload']\n{}", signature_rule(&nix));
    let ledger = Ledger { current: Some(old.clone()), ..Ledger::default() };
    let store = TestHost::new(&nix, &rules).open(&ledger, None);
    store.stage(&old, &Progress::ignored()).await.unwrap();
    assert_fails(store.stage(&other, &Progress::ignored()).await, "outside system.sources");
    assert_fails(store.verify(&other).await, "0 of 1 people signed");
}

#[tokio::test]
async fn collection_keeps_the_named_releases_and_systems() {
    let nix = TestNix::new();
    let host = TestHost::new(&nix, SCRIPT);
    let mut ids = Vec::new();
    for name in ["a", "b", "c"] {
        let release = host.resolve(&release(&nix, name, &["apply"])).await;
        host.stage(&release).await.unwrap();
        ids.push(release.id);
    }
    host.system().collect(&[ids[0].clone()].into(), &[ids[1].to_string()].into()).await.unwrap();
    assert_eq!(
        host.store().staged().await.unwrap(),
        ids.into_iter().take(2).collect::<BTreeSet<_>>()
    );
}

#[tokio::test]
async fn leader_without_a_system_resolves_both_kinds_for_a_channel() {
    let nix = TestNix::new();
    let host = TestHost::new(&nix, "");
    let system = ServiceName::system();
    let path = "/nix/store/mxgjd2a4zyan9szh09sv6kyxp21zyv6h-nixos-system";
    for (source, id) in [(&*release(&nix, "one", &["apply"]), "dir-"), (path, "mxgj")] {
        let found = host.stores.look_up(&system, source, Duration::ZERO).await.unwrap().unwrap();
        assert!(found.id.as_str().starts_with(id) && found.source == source, "{found:?}");
    }
    assert!(!nix.path("state/system").exists());
}
