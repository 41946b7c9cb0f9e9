//! NixOS systems and indexes. One Nix store acts as the builder and then as each host, and is emptied in between.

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
    site::{Site, assert_fails, signature_rule},
    test_nix::{Recipe, TestNix},
};

const WEB: &str = "system.kind = 'nixos'\nsystem.name = 'web'";

fn system() -> Recipe {
    let script = "mv $out/bin/serve $out/bin/switch-to-configuration".to_owned();
    Recipe { script, migrate: "true".into(), ..Recipe::default() }
}

/// Each member is a name, a path, and the path whose digest is recorded for it.
async fn index(nix: &TestNix, members: &[(&str, &str, &str)]) -> String {
    let store =
        Store::open(Options { store_dir: nix.store_dir(), ..Options::of(&nix.path("client")) }).unwrap();
    let mut index = Index::default();
    for &(name, path, hashed) in members {
        let hashes = store.hashes(&system_release(hashed).unwrap().id).await.unwrap();
        index
            .systems
            .insert(name.into(), Member { path: path.into(), digest: dirstore::digest(hashes.as_bytes()) });
    }
    store.add_index(&index).await.unwrap()
}

#[tokio::test]
async fn systems_and_services_are_distinguished() {
    let nix = TestNix::new();
    let site = Site::new(&nix, WEB);
    for make in [TestNix::offer, TestNix::build] {
        let path = make(&nix, &system());
        let service = make(&nix, &Recipe::default());
        assert_fails(site.stores.resolve(&path).await, "is a system release");
        assert_fails(site.store().resolve(&service).await, "is a service's release");
        assert_fails(site.stage(&system_release(&service).unwrap()).await, "is a service's release");
        let release = site.resolve(&path).await;
        assert!(!release.migrates);
        assert_eq!(site.stage(&release).await.unwrap(), Some(path));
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
    nix.forget();
    let site = Site::new(&nix, &format!("{WEB}\n{}", signature_rule(&nix)));
    assert_fails(site.stores.resolve(&path).await, "is a system release");
    let release = site.resolve(&path).await;
    assert_fails(site.stage(&release).await, model::signature::UNSIGNED);
    site.sign(&nix, "web", &release).await;
    assert_fails(site.system().verify(&release).await, "0 of 1 people signed");
    site.sign(&nix, "@system", &release).await;
    assert_eq!(site.stage(&release).await.unwrap().as_ref(), Some(&web));
    assert!(!nix.is_valid(&db));

    nix.run("chmod", &["-x", &format!("{web}/bin/migrate")]);
    // Staging does not read the files, until verification has found the damage.
    site.stage(&release).await.unwrap();
    assert_fails(site.system().verify(&release).await, "is damaged");
    site.stage(&release).await.unwrap();
    site.system().verify(&release).await.unwrap();

    let named = |name: &str| Site::new(&nix, &WEB.replace("web", name));
    assert_eq!(named("mail").stage(&release).await.unwrap(), None);
    assert_fails(named("db").stage(&release).await, "but the index says");
    assert_fails(named("db").system().verify(&release).await, "but the index says");
}

/// Parcels in files that are named by release.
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
        let local = LocalClosure::open(&release.source, Some(&key), &nix.path("client")).await.unwrap();
        local
            .write_parcel(std::slice::from_ref(&release.source), parcel(release), Progress::ignored())
            .await
            .unwrap();
    }
    let parcels = |site: &Site| Arc::new(Parcels { dir: nix.path(""), store: site.store().clone() });
    let seed = Site::new(&nix, WEB);
    for release in &releases {
        nix.forget();
        parcels(&seed).fetch(&ServiceName::system(), release, &Progress::ignored()).await.unwrap();
        seed.system().collect(&BTreeSet::new(), &BTreeSet::new()).await.unwrap();
    }
    for release in &releases {
        seed.store().parcels().export(&release.id, Extent::Whole, parcel(release)).await.unwrap();
    }
    fs::remove_dir_all(nix.path("state")).unwrap();
    nix.forget();

    let site = Site::new(&nix, &format!("{}\nsystem.sources = ['upload']", WEB.replace("web", "db")));
    let uploaded = Release { source: releases[3].id.upload_source(), ..releases[3].clone() };
    let store = site.open(&Ledger::default(), Some(parcels(&site)));
    assert_eq!(store.stage(&uploaded, &Progress::ignored()).await.unwrap(), Some(db));
    store.verify(&uploaded).await.unwrap();
    assert!(!nix.is_valid(&web));
}

#[tokio::test]
async fn members_are_collected_with_index_unless_pinned() {
    let nix = TestNix::new();
    let site = Site::new(&nix, WEB);
    let mut ids = Vec::new();
    let paths = [(); 5].map(|()| nix.build(&system()));
    for path in &paths[..4] {
        let release = site.resolve(&index(&nix, &[("web", path, path)]).await).await;
        site.stage(&release).await.unwrap();
        ids.push(release.id);
    }
    let store = site.system();
    let left = || paths.each_ref().map(|path| nix.is_valid(path));
    store.pin(&[paths[1].clone(), paths[4].clone()].into()).await.unwrap();
    store.collect(&[ids[0].clone()].into(), &BTreeSet::new()).await.unwrap();
    nix.forget();
    assert_eq!(left(), [true, true, false, true, true]);
    store.pin(&[paths[1].clone(), paths[2].clone()].into()).await.unwrap();
    nix.forget();
    assert_eq!(left(), [true, true, false, true, false]);
}
