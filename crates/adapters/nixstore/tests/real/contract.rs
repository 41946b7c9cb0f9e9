//! Runs the `ReleaseStore` contract tests.

use std::fs;

use model::ReleaseId;
use nixstore::Store;
use ports::store::contract::{self, Fixture};

use crate::{
    nixery::{self, Nixery, Recipe},
    world::{self, KEEP},
};

struct TestStore {
    nixery: Nixery,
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
        self.nixery.offer(&Recipe { migrate: migrate.into(), ..Recipe::default() })
    }
    async fn not_a_release(&self) -> String {
        let folder = self.nixery.path("empty");
        fs::create_dir_all(&folder).expect("the test's own directory");
        let path = self.nixery.run("nix-store", &["--add", folder.to_str().expect("its own path")]);
        self.nixery.publish(&path);
        path
    }
    async fn withdraw(&self, source: &str) {
        let info = format!("cache/{}.narinfo", nixery::hash(source));
        fs::remove_file(self.nixery.path(&info)).expect("it was offered");
    }
    async fn tamper(&self, release: &ReleaseId) {
        self.nixery.tamper(&format!("{}/{release}", self.nixery.store_dir().display()));
    }
}

#[tokio::test]
async fn obeys_the_contract() {
    let nixery = Nixery::new();
    let store = world::store(&nixery);
    contract::check(&TestStore { nixery, store }).await;
}
