//! Runs the `ReleaseStore` contract tests.

use std::fs;

use model::ReleaseId;
use nixstore::Store;
use ports::store::contract::{self, Fixture};

use crate::{
    test_nix::{self, Recipe, TestNix},
    world::{self, KEEP},
};

struct TestStore {
    nix: TestNix,
    store: Store,
}

impl Fixture for TestStore {
    type Store = Store;
    fn store(&self) -> &Store {
        &self.store
    }
    fn limit(&self) -> usize {
        KEEP
    }
    async fn add(&self, migrates: bool) -> String {
        let migrate = if migrates { "true" } else { "" };
        self.nix.build_into_cache(&Recipe { migrate: migrate.into(), ..Recipe::default() })
    }
    async fn not_a_release(&self) -> String {
        let folder = self.nix.path("empty");
        fs::create_dir_all(&folder).expect("create the directory");
        let path =
            self.nix.run("nix-store", &["--add", folder.to_str().expect("path should be UTF-8")]);
        self.nix.publish(&path);
        path
    }
    async fn withdraw(&self, source: &str) {
        let info = format!("cache/{}.narinfo", test_nix::hash(source));
        fs::remove_file(self.nix.path(&info)).expect("remove the narinfo file");
    }
    async fn tamper(&self, release: &ReleaseId) {
        self.nix.tamper(&format!("{}/{release}", self.nix.store_dir().display()));
    }
}

#[tokio::test]
async fn obeys_the_contract() {
    let nix = TestNix::new();
    let store = world::store(&nix);
    contract::check(&TestStore { nix, store }).await;
}
