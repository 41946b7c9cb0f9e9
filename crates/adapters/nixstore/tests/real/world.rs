//! Opens the store under test on a [`Nixery`].

use nixstore::{Options, Store};

use crate::nixery::Nixery;

/// The number of releases that test stores keep.
pub(crate) const KEEP: usize = 3;

/// Options that use the fixture's store, cache and key.
pub(crate) fn options(nixery: &Nixery) -> Options {
    Options {
        store_dir: nixery.store_dir(),
        keep_releases: KEEP,
        substituters: Some(vec![nixery.cache()]),
        trusted_public_keys: Some(vec![nixery.key.clone()]),
        reserve_bytes: 0,
        ..Options::of(&nixery.path("state/nix"))
    }
}

pub(crate) fn store(nixery: &Nixery) -> Store {
    Store::open(options(nixery)).expect("its own folders")
}
