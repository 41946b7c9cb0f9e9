//! Closure uploads. The same store acts first as the client and then as the host, and is emptied in between.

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
    daemon::through_daemon,
    nixery::{Nixery, Recipe, text},
    world,
};

/// Packs the whole closure, signed with `key`, and empties the store.
async fn packed(nixery: &Nixery, path: &str, key: Option<&str>) -> (LocalClosure, Vec<u8>) {
    let key = key.map(|name| nixery.path(&format!("{name}.sec")));
    let closure = LocalClosure::open(path, key.as_deref(), &nixery.path("client")).await.unwrap();
    let all: Vec<_> = closure.paths().into_iter().map(|one| one.path).collect();
    let file = nixery.path("parcel");
    closure.write_parcel(&all, Box::new(File::create(&file).unwrap()), Progress::ignored()).await.unwrap();
    nixery.forget();
    (closure, fs::read(file).unwrap())
}

async fn import(store: &Store, closure: &LocalClosure, parcel: &[u8]) -> Result<(), String> {
    let imported = store.import(&closure.id(), &[], Box::new(Cursor::new(parcel.to_vec()))).await;
    imported.map(drop).map_err(|error| Chain(&error).to_string())
}

#[tokio::test]
async fn paths_in_a_cache_are_neither_uploaded_nor_passed_on() {
    let nixery = Nixery::new();
    let library = nixery.build(&Recipe { pad: 1, ..Recipe::default() });
    nixery.sign(&library, "cache-1");
    nixery.publish(&library);
    let path = nixery.build(&Recipe { needs: Some(library.clone()), ..Recipe::default() });
    let (closure, whole) = packed(&nixery, &path, Some("cache-1")).await;
    let store = world::store(&nixery);
    let missing = store.missing(&closure.id(), &[], &closure.paths()).await.unwrap();
    assert_eq!(missing, Some(Missing::StorePaths(vec![path.clone()])));
    assert!(!store.is_available(&closure.id(), &path).await);
    import(&store, &closure, &whole).await.unwrap();
    assert!(store.is_available(&closure.id(), &path).await);

    let file = nixery.path("export");
    store.export(&closure.id(), Extent::Since(None), Box::new(File::create(&file).unwrap())).await.unwrap();
    let exported = fs::read(file).unwrap();
    assert!(exported.len() < 10_000, "{} bytes", exported.len());
    nixery.forget();
    import(&store, &closure, &exported).await.unwrap();
    assert!(nixery.is_valid(&path) && nixery.is_valid(&library));

    nixery.tamper(&path);
    import(&store, &closure, &exported).await.unwrap();
    nixery.run("nix-store", &["--verify-path", &path]);
}

#[tokio::test]
async fn only_intact_paths_with_a_trusted_signature_are_imported() {
    let nixery = Nixery::new();
    let store = world::store(&nixery);
    let path = nixery.build(&Recipe { serve: "echo good".into(), ..Recipe::default() });
    let (closure, parcel) = packed(&nixery, &path, Some("cache-1")).await;
    let mut plain = zstd::decode_all(&parcel[..]).unwrap();
    let at = plain.windows(9).position(|window| window == b"echo good").unwrap();
    plain[at..at + 9].copy_from_slice(b"echo evil");
    import(&store, &closure, &zstd::encode_all(&plain[..], 0).unwrap()).await.unwrap_err();
    assert!(!nixery.is_valid(&path));

    nixery.new_key("other");
    // A new key with the trusted name passes every check but Nix's own.
    nixery.new_key("cache-1");
    for is_content_addressed in [false, true] {
        for key in [None, Some("other"), Some("cache-1")] {
            let mut path = nixery.build(&Recipe::default());
            if is_content_addressed {
                path = nixery.run("nix-store", &["--add", &path]);
            }
            let (closure, parcel) = packed(&nixery, &path, key).await;
            let error = import(&store, &closure, &parcel).await.unwrap_err();
            assert!(error.contains("is not signed by a key that this host trusts"), "{key:?}: {error}");
            assert!(!nixery.is_valid(&path));
        }
    }
}

#[tokio::test]
async fn a_daemon_imports_for_a_trusted_user_or_from_a_trusted_folder() {
    for (users, trusts_folder) in [("*", false), ("nobody", true), ("nobody", false)] {
        let nixery = Nixery::new();
        let (closure, parcel) = packed(&nixery, &nixery.build(&Recipe::default()), Some("cache-1")).await;
        let folder = format!("file://{}", text(&nixery.path("state/nix/cache/incoming")));
        let listed = if trusts_folder { &folder } else { "" };
        let conf = format!(
            "substituters =\ntrusted-substituters = {listed}\ntrusted-public-keys = {}\n",
            nixery.key
        );
        fs::write(nixery.path("etc/nix.conf"), conf).unwrap();
        let (_daemon, options) = through_daemon(&nixery, users);
        let store =
            Store::open(Options { substituters: None, trusted_public_keys: None, ..options }).unwrap();
        let imported = import(&store, &closure, &parcel).await;
        if users == "*" || trusts_folder {
            imported.unwrap();
        } else {
            assert!(imported.unwrap_err().contains(&format!("{folder} to trusted-substituters")));
        }
    }
}

#[tokio::test]
async fn a_path_that_the_host_has_unsigned_gets_the_uploaded_signature() {
    let nixery = Nixery::new();
    let copy = nixery.path("release");
    nixery.run("cp", &["-r", "--no-preserve=mode", &nixery.build(&Recipe::default()), text(&copy)]);
    nixery.run("chmod", &["-R", "+x", text(&copy)]);
    let add = || nixery.run("nix-store", &["--add", text(&copy)]);
    let (closure, parcel) = packed(&nixery, &add(), Some("cache-1")).await;
    let store = world::store(&nixery);
    let missing = async || store.missing(&closure.id(), &[], &closure.paths()).await.unwrap().unwrap();
    assert_eq!(Missing::StorePaths(vec![add()]), missing().await);
    import(&store, &closure, &parcel).await.unwrap();
    assert_eq!(Missing::StorePaths(vec![]), missing().await);
}

#[tokio::test]
async fn a_cache_that_is_down_is_not_reported_as_a_missing_signature() {
    let nixery = Nixery::new();
    let (closure, _) = packed(&nixery, &nixery.build(&Recipe::default()), None).await;
    // Bound but not listening, so connections are refused.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let substituters = Some(vec![format!("http://{}", socket.local_addr().unwrap())]);
    let store = Store::open(Options { substituters, ..world::options(&nixery) }).unwrap();
    let error = store.missing(&closure.id(), &[], &closure.paths()).await.unwrap_err();
    assert!(Chain(&error).to_string().contains("not in any reachable cache"), "{error:?}");
}
