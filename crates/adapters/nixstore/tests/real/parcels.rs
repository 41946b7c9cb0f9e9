//! Closure uploads. The same store acts first as the client and then as the host, and is emptied in
//! between.

use std::{
    fs::{self, File},
    io::Cursor,
};

use nixstore::{LocalClosure, Options, Store};
use ports::{
    Parcels as _,
    fault::Chain,
    parcels::{Extent, Missing},
    store::Progress,
};

use crate::{
    daemon::start_daemon,
    test_nix::{Recipe, TestNix, path_str},
    world,
};

/// Packs the whole closure, signed with `key`, and empties the store.
async fn packed(nix: &TestNix, path: &str, key: Option<&str>) -> (LocalClosure, Vec<u8>) {
    let key = key.map(|name| nix.path(&format!("{name}.sec")));
    let closure = LocalClosure::open(path, key.as_deref(), &nix.path("client")).await.unwrap();
    let all: Vec<_> = closure.paths().into_iter().map(|one| one.path).collect();
    let file = nix.path("parcel");
    closure
        .write_parcel(&all, Box::new(File::create(&file).unwrap()), Progress::ignored())
        .await
        .unwrap();
    nix.collect_garbage();
    (closure, fs::read(file).unwrap())
}

async fn import(store: &Store, closure: &LocalClosure, parcel: &[u8]) -> Result<(), String> {
    let imported = store.import(&closure.id(), &[], Box::new(Cursor::new(parcel.to_vec()))).await;
    imported.map(drop).map_err(|error| Chain(&error).to_string())
}

#[tokio::test]
async fn cached_paths_are_omitted_from_upload_and_export() {
    let nix = TestNix::new();
    let library = nix.build(&Recipe { pad: 1, ..Recipe::default() });
    nix.sign(&library, "cache-1");
    nix.publish(&library);
    let path = nix.build(&Recipe { needs: Some(library.clone()), ..Recipe::default() });
    let (closure, whole) = packed(&nix, &path, Some("cache-1")).await;
    let store = world::store(&nix);
    let missing = store.missing(&closure.id(), &[], &closure.paths()).await.unwrap();
    assert_eq!(missing, Some(Missing::StorePaths(vec![path.clone()])));
    assert!(!store.is_available(&closure.id(), &path).await);
    import(&store, &closure, &whole).await.unwrap();
    assert!(store.is_available(&closure.id(), &path).await);

    let file = nix.path("export");
    store
        .export(&closure.id(), Extent::Since(None), Box::new(File::create(&file).unwrap()))
        .await
        .unwrap();
    let exported = fs::read(file).unwrap();
    assert!(exported.len() < 10_000, "{} bytes", exported.len());
    nix.collect_garbage();
    import(&store, &closure, &exported).await.unwrap();
    assert!(nix.is_valid(&path) && nix.is_valid(&library));

    nix.tamper(&path);
    import(&store, &closure, &exported).await.unwrap();
    nix.run("nix-store", &["--verify-path", &path]);
}

#[tokio::test]
async fn import_requires_intact_signed_paths() {
    let nix = TestNix::new();
    let store = world::store(&nix);
    let path = nix.build(&Recipe { serve: "echo good".into(), ..Recipe::default() });
    let (closure, parcel) = packed(&nix, &path, Some("cache-1")).await;
    let mut plain = zstd::decode_all(&parcel[..]).unwrap();
    let at = plain.windows(9).position(|window| window == b"echo good").unwrap();
    plain[at..at + 9].copy_from_slice(b"echo evil");
    import(&store, &closure, &zstd::encode_all(&plain[..], 0).unwrap()).await.unwrap_err();
    assert!(!nix.is_valid(&path));

    nix.new_key("other");
    // A new key with the trusted name passes every check but Nix's own.
    nix.new_key("cache-1");
    for is_content_addressed in [false, true] {
        for key in [None, Some("other"), Some("cache-1")] {
            let mut path = nix.build(&Recipe::default());
            if is_content_addressed {
                path = nix.run("nix-store", &["--add", &path]);
            }
            let (closure, parcel) = packed(&nix, &path, key).await;
            let error = import(&store, &closure, &parcel).await.unwrap_err();
            assert!(
                error.contains("is not signed by a key that this host trusts"),
                "{key:?}: {error}"
            );
            assert!(!nix.is_valid(&path));
        }
    }
}

#[tokio::test]
async fn daemon_import_requires_trusted_user_or_folder() {
    for (users, trusts_folder) in [("*", false), ("nobody", true), ("nobody", false)] {
        let nix = TestNix::new();
        let (closure, parcel) = packed(&nix, &nix.build(&Recipe::default()), Some("cache-1")).await;
        let folder = format!("file://{}", path_str(&nix.path("state/nix/cache/incoming")));
        let listed = if trusts_folder { &folder } else { "" };
        let conf = format!(
            "substituters =\ntrusted-substituters = {listed}\ntrusted-public-keys = {}\n",
            nix.key
        );
        fs::write(nix.path("etc/nix.conf"), conf).unwrap();
        let (_daemon, options) = start_daemon(&nix, users);
        let store =
            Store::open(Options { substituters: None, trusted_public_keys: None, ..options })
                .unwrap();
        let imported = import(&store, &closure, &parcel).await;
        if users == "*" || trusts_folder {
            imported.unwrap();
        } else {
            assert!(imported.unwrap_err().contains(&format!("{folder} to trusted-substituters")));
        }
    }
}

#[tokio::test]
async fn import_adds_signature_to_existing_path() {
    let nix = TestNix::new();
    let copy = nix.path("release");
    nix.run("cp", &["-r", "--no-preserve=mode", &nix.build(&Recipe::default()), path_str(&copy)]);
    nix.run("chmod", &["-R", "+x", path_str(&copy)]);
    let add = || nix.run("nix-store", &["--add", path_str(&copy)]);
    let (closure, parcel) = packed(&nix, &add(), Some("cache-1")).await;
    let store = world::store(&nix);
    let missing =
        async || store.missing(&closure.id(), &[], &closure.paths()).await.unwrap().unwrap();
    assert_eq!(Missing::StorePaths(vec![add()]), missing().await);
    import(&store, &closure, &parcel).await.unwrap();
    assert_eq!(Missing::StorePaths(vec![]), missing().await);
}

#[tokio::test]
async fn cache_outage_is_not_a_signature_error() {
    let nix = TestNix::new();
    let (closure, _) = packed(&nix, &nix.build(&Recipe::default()), None).await;
    // Bound but not listening, so connections are refused.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let substituters = Some(vec![format!("http://{}", socket.local_addr().unwrap())]);
    let store = Store::open(Options { substituters, ..world::options(&nix) }).unwrap();
    let error = store.missing(&closure.id(), &[], &closure.paths()).await.unwrap_err();
    assert!(Chain(&error).to_string().contains("not in any reachable cache"), "{error:?}");
}
