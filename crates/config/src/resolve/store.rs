//! Validates the `[store]` table.

use crate::{
    fragment::{StoreFragment, StoreKind},
    problem::{Location, Sink},
    section::Field,
    settings::{DEFAULTS, NixStore, Store},
};

/// Returns the services' store and the system's.
pub(super) fn store(
    fragment: StoreFragment,
    is_nixos: bool,
    sink: &Sink,
) -> Option<(Store, Store)> {
    let StoreFragment {
        kind,
        keep_releases,
        substituters,
        trusted_public_keys,
        nix_bin,
        store_dir,
    } = fragment;
    if let Some((StoreKind::Directory, _)) = kind.present().filter(|_| !is_nixos) {
        for location in [
            location_of(&substituters),
            location_of(&trusted_public_keys),
            location_of(&nix_bin),
            location_of(&store_dir),
        ]
        .into_iter()
        .flatten()
        {
            sink.at(location, "applies only to store.kind = \"nix\"");
        }
    }
    let kind = kind.required(sink);
    let keep_releases = keep_releases.or(DEFAULTS.keep_releases);
    let substituters = substituters.optional();
    let trusted_public_keys = trusted_public_keys.optional();
    let nix_bin = nix_bin.optional();
    let store_dir = store_dir.or(DEFAULTS.store_dir.into());
    let nix = NixStore {
        keep_releases: keep_releases?,
        substituters: substituters?,
        trusted_public_keys: trusted_public_keys?,
        nix_bin: nix_bin?,
        store_dir: store_dir?,
    };
    let store = |is_nix| {
        if is_nix {
            Store::Nix(nix.clone())
        } else {
            Store::Directory { keep_releases: nix.keep_releases }
        }
    };
    Some((store(kind? == StoreKind::Nix), store(is_nixos)))
}

fn location_of<T>(field: &Field<T>) -> Option<&Location> {
    field.present().map(|(_, location)| location)
}
