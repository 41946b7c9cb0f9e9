//! Validation of a push without fetching the release.

use std::{fs, process::Command, sync::atomic::Ordering::Relaxed};

use nixstore::{Options, Store};
use ports::ReleaseStore as _;

use crate::{
    caches::{self, Behaviour},
    nixery::{self, Nixery, Recipe},
    world,
};

#[tokio::test]
async fn a_small_listing_is_read_in_place_of_the_release() {
    const MIB: usize = 1 << 20;
    let nixery = Nixery::new();
    let path = nixery.offer(&Recipe { migrate: "true".into(), pad: 50, ..Recipe::default() });
    let listing = nixery.path(&format!("cache/{}.ls", nixery::hash(&path)));
    let cache = caches::start_with_handle(Behaviour::Serves(nixery.path("cache")));
    let caches = Some(vec![format!("{}/?priority=10", cache.address)]);
    let store = Store::open(Options { substituters: caches, ..world::options(&nixery) }).unwrap();
    let sent = async || {
        let before = cache.sent.load(Relaxed);
        assert!(store.resolve(&path).await.expect("it is a release").migrates);
        cache.sent.load(Relaxed) - before
    };

    assert!(sent().await < MIB, "it was read as a whole, though there is a listing");
    assert!(Command::new("gzip").arg(&listing).status().unwrap().success());
    fs::rename(listing.with_extension("ls.gz"), &listing).unwrap();
    assert!(sent().await < MIB, "it was read as a whole, though there is a compressed listing");
    fs::write(&listing, "<html>Not here</html>").unwrap();
    assert!(sent().await > 50 * MIB, "what is in it was made up");
    fs::remove_file(&listing).unwrap();
    assert!(sent().await > 50 * MIB, "what is in it was made up");

    assert_eq!(nixery.run("nix", &["path-info", "--all"]), "", "the store has a listing now");
    for entry in fs::read_dir(nixery.path("state/nix/cache")).unwrap() {
        let name = entry.unwrap().file_name();
        assert!(!name.to_string_lossy().starts_with("listing"), "{name:?} is left behind");
    }
}

#[tokio::test]
async fn the_schema_is_the_same_in_a_cache_and_in_the_store() {
    let nixery = Nixery::new();
    let store = world::store(&nixery);
    let write = |tolerates| {
        format!("printf '[schema]\\ngeneration = 2\\ntolerates = {tolerates}' > $out/deployinator.toml")
    };
    let schema =
        |contracts| Ok(Some(model::Schema { generation: 2, tolerates: 1, contracts, ..Default::default() }));
    for (script, expected) in [
        (String::new(), Ok(None)),
        (format!("{}; touch $out/bin/contract", write(1)), schema(true)),
        ("ln -s $dep/deployinator.toml $out/".to_owned(), schema(false)),
        (write(3), Err(true)),
    ] {
        let needs = Some(nixery.build(&Recipe { script: write(1), ..Recipe::default() }));
        let path = nixery.build(&Recipe { script, needs, ..Recipe::default() });
        let resolve = async || {
            let resolved = store.resolve(&path).await;
            resolved.map(|it| it.schema).map_err(|it| it.to_string().contains("is above schema.generation"))
        };
        assert_eq!(resolve().await, expected, "in the store");
        nixery.sign(&path, "cache-1");
        nixery.publish(&path);
        nixery.forget();
        assert_eq!(resolve().await, expected, "with a listing");
        fs::remove_file(nixery.path(&format!("cache/{}.ls", nixery::hash(&path)))).unwrap();
        assert_eq!(resolve().await, expected, "without a listing");
    }
}
