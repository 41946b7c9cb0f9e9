//! NixOS system releases, and indexes, which name a system (a member) for each kind of host. One
//! Nix store acts as the builder and then as each host, and is emptied in between.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    path::PathBuf,
    sync::Arc,
};

use host::store::HostStore;
use model::{Release, ServiceName, system::ledger::Ledger};
use nixstore::{Index, LocalClosure, Member, Options, Store, system_release};
use ports::{
    Fault, ReleaseStore as _,
    parcels::{Extent, PeerSource},
    store::Progress,
};

use crate::{
    site::{TestHost, assert_fails, signature_rule},
    test_nix::{Recipe, TestNix},
};

const WEB: &str = "system.kind = 'nixos'\nsystem.name = 'web'";

fn system() -> Recipe {
    let script = "mv $out/bin/serve $out/bin/switch-to-configuration".to_owned();
    Recipe { script, migrate: "true".into(), ..Recipe::default() }
}

/// Adds an index to the store. Each member is a name, a store path, and the path whose digest the
/// index records. A test gets a wrong digest by passing two different paths.
async fn index(nix: &TestNix, members: &[(&str, &str, &str)]) -> String {
    let store = Store::open(Options {
        store_dir: nix.store_dir(),
        ..Options::in_folder(&nix.path("client"))
    })
    .unwrap();
    let mut index = Index::default();
    for &(name, path, hashed) in members {
        let hashes = store.hashes(&system_release(hashed).unwrap().id).await.unwrap();
        index.systems.insert(
            name.into(),
            Member { path: path.into(), digest: dirstore::digest(hashes.as_bytes()) },
        );
    }
    store.add_index(&index).await.unwrap()
}

#[tokio::test]
async fn systems_and_services_are_distinguished() {
    let nix = TestNix::new();
    let host = TestHost::new(&nix, WEB);
    for make in [TestNix::build_into_cache, TestNix::build] {
        let path = make(&nix, &system());
        let service = make(&nix, &Recipe::default());
        assert_fails(host.stores.resolve(&path).await, "is a system release");
        assert_fails(host.store().resolve(&service).await, "is a service's release");
        assert_fails(
            host.stage(&system_release(&service).unwrap()).await,
            "is a service's release",
        );
        let release = host.resolve(&path).await;
        assert!(!release.migrates);
        assert_eq!(host.stage(&release).await.unwrap(), Some(path));
    }
}

#[tokio::test]
async fn host_fetches_only_its_member_and_one_signature_covers_it() {
    let nix = TestNix::new();
    let [web, db] = [(); 2].map(|()| nix.build(&system()));
    let path = index(&nix, &[("web", &web, &web), ("db", &db, &web)]).await;
    for path in [&web, &db, &path] {
        nix.sign(path, "cache-1");
        nix.publish(path);
    }
    nix.collect_garbage();
    let host = TestHost::new(&nix, &format!("{WEB}\n{}", signature_rule(&nix)));
    assert_fails(host.stores.resolve(&path).await, "is a system release");
    let release = host.resolve(&path).await;
    assert_fails(host.stage(&release).await, model::signature::UNSIGNED);
    host.sign(&nix, "web", &release).await;
    assert_fails(host.system().verify(&release).await, "0 of 1 people signed");
    host.sign(&nix, "@system", &release).await;
    assert_eq!(host.stage(&release).await.unwrap().as_ref(), Some(&web));
    assert!(!nix.is_valid(&db));

    nix.run("chmod", &["-x", &format!("{web}/bin/migrate")]);
    // Staging does not read the files, until verification has found the damage.
    host.stage(&release).await.unwrap();
    assert_fails(host.system().verify(&release).await, "is damaged");
    host.stage(&release).await.unwrap();
    host.system().verify(&release).await.unwrap();

    let host_named = |name: &str| TestHost::new(&nix, &WEB.replace("web", name));
    assert_eq!(host_named("mail").stage(&release).await.unwrap(), None);
    assert_fails(host_named("db").stage(&release).await, "but the index says");
    assert_fails(host_named("db").system().verify(&release).await, "but the index says");
}

/// A fake peer that serves packed releases from files named after the release ids.
struct Parcels {
    dir: PathBuf,
    store: HostStore,
}

#[ports::async_trait]
impl PeerSource for Parcels {
    async fn fetch(&self, _: &ServiceName, release: &Release, _: &Progress) -> Result<(), Fault> {
        let parcel = File::open(self.dir.join(release.id.as_str())).unwrap();
        self.store.parcels().import(&release.id, &[], Box::new(parcel)).await.unwrap();
        Ok(())
    }
}

#[tokio::test]
async fn uploaded_members_survive_collection_and_reach_their_hosts() {
    let nix = TestNix::new();
    let [web, db, mail] = [(); 3].map(|()| nix.build(&system()));
    let path = index(&nix, &[("web", &web, &web), ("db", &db, &db), ("mail", &mail, &mail)]).await;
    let releases = [&db, &web, &mail, &path].map(|path| system_release(path).unwrap());
    let parcel = |release: &Release| Box::new(File::create(nix.path(release.id.as_str())).unwrap());
    for release in &releases {
        let key = nix.path("cache-1.sec");
        let local =
            LocalClosure::open(&release.source, Some(&key), &nix.path("client")).await.unwrap();
        local
            .write_parcel(
                std::slice::from_ref(&release.source),
                parcel(release),
                Progress::ignored(),
            )
            .await
            .unwrap();
    }
    let parcels =
        |host: &TestHost| Arc::new(Parcels { dir: nix.path(""), store: host.store().clone() });
    let seed = TestHost::new(&nix, WEB);
    for release in &releases {
        nix.collect_garbage();
        parcels(&seed).fetch(&ServiceName::system(), release, &Progress::ignored()).await.unwrap();
        seed.system().collect(&BTreeSet::new(), &BTreeSet::new()).await.unwrap();
    }
    for release in &releases {
        seed.store().parcels().export(&release.id, Extent::Whole, parcel(release)).await.unwrap();
    }
    fs::remove_dir_all(nix.path("state")).unwrap();
    nix.collect_garbage();

    let host =
        TestHost::new(&nix, &format!("{}\nsystem.sources = ['upload']", WEB.replace("web", "db")));
    let uploaded = Release { source: releases[3].id.upload_source(), ..releases[3].clone() };
    let store = host.open(&Ledger::default(), Some(parcels(&host)));
    assert_eq!(store.stage(&uploaded, &Progress::ignored()).await.unwrap(), Some(db));
    store.verify(&uploaded).await.unwrap();
    assert!(!nix.is_valid(&web));
}

#[tokio::test]
async fn members_are_collected_with_index_unless_pinned() {
    let nix = TestNix::new();
    let host = TestHost::new(&nix, WEB);
    let mut ids = Vec::new();
    let paths = [(); 5].map(|()| nix.build(&system()));
    for path in &paths[..4] {
        let release = host.resolve(&index(&nix, &[("web", path, path)]).await).await;
        host.stage(&release).await.unwrap();
        ids.push(release.id);
    }
    let store = host.system();
    let remaining = || paths.each_ref().map(|path| nix.is_valid(path));
    store.pin(&[paths[1].clone(), paths[4].clone()].into()).await.unwrap();
    store.collect(&[ids[0].clone()].into(), &BTreeSet::new()).await.unwrap();
    nix.collect_garbage();
    assert_eq!(remaining(), [true, true, false, true, true]);
    store.pin(&[paths[1].clone(), paths[2].clone()].into()).await.unwrap();
    nix.collect_garbage();
    assert_eq!(remaining(), [true, true, false, true, false]);
}
