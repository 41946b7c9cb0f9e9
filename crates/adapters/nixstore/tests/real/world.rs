//! Opens the store under test on a [`TestNix`].

use nixstore::{Options, Store};

use crate::test_nix::TestNix;

/// The number of releases that test stores keep.
pub(crate) const KEEP: usize = 3;

/// Options that use the fixture's store, cache and key.
pub(crate) fn options(nix: &TestNix) -> Options {
    Options {
        store_dir: nix.store_dir(),
        keep_releases: KEEP,
        substituters: Some(vec![nix.cache()]),
        trusted_public_keys: Some(vec![nix.key.clone()]),
        reserve_bytes: 0,
        ..Options::in_folder(&nix.path("state/nix"))
    }
}

pub(crate) fn store(nix: &TestNix) -> Store {
    Store::open(options(nix)).expect("open the store")
}
