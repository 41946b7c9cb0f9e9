//! Validation of a push without fetching the release.

use std::{fs, process::Command, sync::atomic::Ordering::Relaxed};

use nixstore::{Options, Store};
use ports::ReleaseStore as _;

use crate::{
    caches::{self, Behaviour},
    test_nix::{self, Recipe, TestNix},
    world,
};

#[tokio::test]
async fn resolve_prefers_listing_to_full_download() {
    const MIB: usize = 1 << 20;
    let nix = TestNix::new();
    let path =
        nix.build_into_cache(&Recipe { migrate: "true".into(), pad: 50, ..Recipe::default() });
    let listing = nix.path(&format!("cache/{}.ls", test_nix::hash(&path)));
    let cache = caches::start_with_handle(Behaviour::Serves(nix.path("cache")));
    let caches = Some(vec![format!("{}/?priority=10", cache.address)]);
    let store = Store::open(Options { substituters: caches, ..world::options(&nix) }).unwrap();
    let bytes_to_resolve = async || {
        let before = cache.sent.load(Relaxed);
        assert!(store.resolve(&path).await.expect("release should resolve").migrates);
        cache.sent.load(Relaxed) - before
    };

    assert!(bytes_to_resolve().await < MIB, "listing should avoid a full download");
    assert!(Command::new("gzip").arg(&listing).status().unwrap().success());
    fs::rename(listing.with_extension("ls.gz"), &listing).unwrap();
    assert!(bytes_to_resolve().await < MIB, "compressed listing should avoid a full download");
    fs::write(&listing, "<html>Not here</html>").unwrap();
    assert!(bytes_to_resolve().await > 50 * MIB, "expected a full download");
    fs::remove_file(&listing).unwrap();
    assert!(bytes_to_resolve().await > 50 * MIB, "expected a full download");

    assert_eq!(
        nix.run("nix", &["path-info", "--all"]),
        "",
        "resolving should add nothing to the store"
    );
    for entry in fs::read_dir(nix.path("state/nix/cache")).unwrap() {
        let name = entry.unwrap().file_name();
        assert!(!name.to_string_lossy().starts_with("listing"), "{name:?} is left behind");
    }
}

#[tokio::test]
async fn schema_is_read_from_cache_or_store() {
    let nix = TestNix::new();
    let store = world::store(&nix);
    let write = |tolerates| {
        format!(
            "printf '[schema]\\ngeneration = 2\\ntolerates = {tolerates}' > $out/deployinator.toml"
        )
    };
    let schema = |contracts| {
        Ok(Some(model::Schema { generation: 2, tolerates: 1, contracts, ..Default::default() }))
    };
    for (script, expected) in [
        (String::new(), Ok(None)),
        (format!("{}; touch $out/bin/contract", write(1)), schema(true)),
        ("ln -s $dep/deployinator.toml $out/".to_owned(), schema(false)),
        (write(3), Err(true)),
    ] {
        let needs = Some(nix.build(&Recipe { script: write(1), ..Recipe::default() }));
        let path = nix.build(&Recipe { script, needs, ..Recipe::default() });
        let resolve = async || {
            let resolved = store.resolve(&path).await;
            resolved
                .map(|it| it.schema)
                .map_err(|it| it.to_string().contains("is above schema.generation"))
        };
        assert_eq!(resolve().await, expected, "in the store");
        nix.sign(&path, "cache-1");
        nix.publish(&path);
        nix.collect_garbage();
        assert_eq!(resolve().await, expected, "with a listing");
        fs::remove_file(nix.path(&format!("cache/{}.ls", test_nix::hash(&path)))).unwrap();
        assert_eq!(resolve().await, expected, "without a listing");
    }
}

#[tokio::test]
async fn manifest_is_read_despite_wrong_offsets_in_listing() {
    let nix = TestNix::new();
    let script =
        "printf '[schema]\\ngeneration = 2\\ntolerates = 1' > $out/deployinator.toml".into();
    let path = nix.build_into_cache(&Recipe { script, ..Recipe::default() });
    let file = nix.path(&format!("cache/{}.ls", test_nix::hash(&path)));
    let mut listing: serde_json::Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();

    for offset in [0, 8, u64::MAX] {
        listing["root"]["entries"]["deployinator.toml"]["narOffset"] = offset.into();
        fs::write(&file, listing.to_string()).unwrap();
        assert_eq!(world::store(&nix).resolve(&path).await.unwrap().generation(), 2, "{offset}");
    }
}
