//! Reference of the `store` keys.

use super::{Key, REQUIRED, code, key, quoted};
use crate::settings::DEFAULTS;

pub(super) fn keys() -> Vec<Key> {
    vec![
        key(
            "store.kind",
            "`\"directory\"` or `\"nix\"`",
            REQUIRED,
            "Type of releases: directories and archives, or Nix store paths.",
        ),
        key(
            "store.keep_releases",
            "2 to 1000",
            code(DEFAULTS.keep_releases),
            "Number of staged releases that a host keeps, across all services. Releases in use are never removed.",
        ),
        key(
            "store.headers",
            "list of tables",
            "none",
            "[Credentials for web servers](reference/delivery.md#private-web-servers) that serve archives or channels.",
        ),
        key(
            "store.headers[].url",
            "URL",
            REQUIRED,
            "URL prefix that the headers are sent to. The longest match wins.",
        ),
        key(
            "store.headers[].file",
            "absolute path",
            REQUIRED,
            "A file of `Name: value` lines. It is read for each request.",
        ),
        key(
            "store.substituters",
            "list of URLs",
            "from `nix.conf`",
            "For `\"nix\"`: binary caches, tried by lowest priority number first. Any scheme that the host's Nix \
             supports: `https://`, `file://`, `ssh-ng://`, `s3://`.",
        ),
        key(
            "store.trusted_public_keys",
            "list of keys",
            "from `nix.conf`",
            "For `\"nix\"`: keys trusted to sign fetched paths.",
        ),
        key(
            "store.nix_bin",
            "absolute path",
            "detected",
            "For `\"nix\"`: directory of the Nix programs. By default the agent searches `PATH`, then the standard \
             locations.",
        ),
        key(
            "store.store_dir",
            "absolute path",
            quoted(DEFAULTS.store_dir),
            "For `\"nix\"`: store directory. Any other value selects a separate store, with its state in `var/nix` \
             next to it: for tests, or a Nix built for another location.",
        ),
    ]
}
