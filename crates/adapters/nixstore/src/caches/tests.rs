//! Tests against a fake Nix, whose messages are taken from Nix's source.

use std::path::Path;

use ports::{ReleaseStore as _, fault::Chain, store::ResolveSourceError};

use crate::{
    Store,
    fake_nix::{self, NAME},
};

const INVALID_PATH_ARM: &str =
    "*--check-validity*) echo \"error: path '/s/x' is not valid\" >&2; exit 1 ;;";

/// Returns an empty store and a store path. `arms` are shell `case` arms for the fake `nix` script.
/// In them, the placeholder `INFO` stands for a command that prints the path's info as JSON.
fn store(folder: &Path, arms: &str) -> (Store, String) {
    let path = folder.join("nix/store").join(NAME).display().to_string();
    let info =
        format!(r#"{{"{path}":{{"narHash":"sha256-x","ca":"fixed:r:sha256:1","signatures":[]}}}}"#);
    let settings = r#"{"substituters":{"value":["https://cache.invalid"]}}"#;
    let arms = format!(
        "*show-config*) echo '{settings}' ;;\n{}",
        arms.replace("INFO", &format!("echo '{info}'"))
    );
    (fake_nix::open(fake_nix::options(folder, INVALID_PATH_ARM, &arms)), path)
}

#[tokio::test]
async fn json_format_flag_is_used_when_supported() {
    const LISTING: &str = r#"*"store ls"*) echo '{"entries":{"bin":{"type":"directory","entries":{"serve":{"type":"symlink"}}}}}' ;;"#;
    for (version, info_arms) in [
        (
            "until 2.32",
            "*--json-format*) echo \"error: unrecognised flag '--json-format'\" >&2; exit 1 ;;\n*path-info*) INFO ;;",
        ),
        (
            "future versions",
            "*--json-format\\ 1*) INFO ;;\n*path-info*) echo 'error: --json needs --json-format' >&2; exit 1 ;;",
        ),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let (store, path) = store(folder.path(), &format!("{info_arms}\n{LISTING}"));
        let release = store.resolve(&path).await;
        assert!(
            release.is_ok_and(|release| !release.migrates),
            "{version}: {}",
            fake_nix::invocations(folder.path())
        );
    }
}

#[tokio::test]
async fn missing_listing_error_suggests_a_fix() {
    let folder = tempfile::tempdir().unwrap();
    let (store, path) =
        store(folder.path(), "*path-info*) INFO ;;\n*\"store ls\"*) kill -9 $$ ;;\n*) exit 1 ;;");
    let Err(ResolveSourceError::Fault(fault)) = store.resolve(&path).await else {
        panic!("expected a fault")
    };
    let text = Chain(&fault).to_string();
    assert!(text.contains("https://cache.invalid, which has no listing for it"), "{text}");
    assert!(text.contains("write-nar-listing=true") && text.contains("signal: 9"), "{text}");
}

#[tokio::test]
async fn concurrent_pushes_use_separate_listing_folders() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().display();
    let fetch = format!(
        "*prefetch-file*) for word; do case $word in */listing*) mkdir {dir}/$(basename $word) || touch {dir}/clash ;; esac; done; exit 1 ;;"
    );
    let (store, path) =
        store(folder.path(), &format!("{fetch}\n*path-info*) INFO ;;\n*) exit 1 ;;"));
    let _ = tokio::join!(store.resolve(&path), store.resolve(&path));
    let created = ["listing-0", "listing-1"].map(|name| folder.path().join(name).exists());
    assert!(
        created == [true; 2] && !folder.path().join("clash").exists(),
        "{}",
        fake_nix::invocations(folder.path())
    );
}
