//! Tests against a fake Nix, whose messages are taken from Nix's source.

use std::{fs, path::Path};

use ports::{FaultKind, ReleaseStore as _, fault::Chain};

use super::*;
use crate::{
    Store,
    fake_nix::{self, NAME},
};

/// A store with one release. The fake runs the given shell code for `--verify-path`.
fn store(folder: &Path, verify_script: &str) -> (Store, Release) {
    let path = folder.join("nix/store").join(NAME);
    fs::create_dir_all(path.join("bin")).unwrap();
    fs::write(path.join("bin/serve"), "").unwrap();
    fake_nix::make_executable(&path.join("bin/serve"));
    let source = path.display().to_string();
    let arms = format!(
        "*--requisites*) echo {source} ;;\n*--add-root*) ln -sfn {source} {}/roots/{NAME} ;;\n*--verify-path*) {verify_script} ;;",
        folder.display(),
    );
    let release = Release {
        id: NAME.parse().unwrap(),
        source,
        migrates: false,
        schema: None,
        definition: None,
        secrets: None,
    };
    (fake_nix::open(fake_nix::options(folder, &arms, "")), release)
}

#[tokio::test]
async fn fetch_enables_fallback_without_building() {
    let folder = tempfile::tempdir().unwrap();
    let (store, release) = store(folder.path(), "true");
    store.stage(&release, &Progress::ignored()).await.expect("stage");
    let invocations = fake_nix::invocations(folder.path());
    let fetches: Vec<&str> =
        invocations.lines().filter(|line| line.contains("--realise")).collect();
    assert!(!fetches.is_empty(), "{invocations}");
    for fetch in fetches {
        assert!(
            fetch.contains("--option fallback true") && fetch.contains("--option max-jobs 0"),
            "{fetch}"
        );
    }
}

#[tokio::test]
async fn only_reported_modification_counts_as_damage() {
    let changed = format!("echo \"path '/s/{NAME}' was modified! expected hash 'a', got 'b'\" >&2");
    for (verify_script, kind) in [
        (format!("{changed}; exit 1"), FaultKind::Permanent),
        // Nix aborted before it had verified all paths.
        (
            format!("{changed}; echo 'error: reading from file: Input/output error' >&2; exit 1"),
            FaultKind::Transient,
        ),
        (
            "echo \"error: cannot connect to socket at '/nix/s': Connection refused\" >&2; exit 1"
                .into(),
            FaultKind::Transient,
        ),
        (
            "echo 'error: some words that a newer Nix may have' >&2; exit 1".into(),
            FaultKind::Transient,
        ),
        ("kill -9 $$".into(), FaultKind::Transient),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let (store, release) = store(
            folder.path(),
            &format!("[ ! -e {}/later ] || {{ {verify_script}; }}", folder.path().display()),
        );
        store.stage(&release, &Progress::ignored()).await.expect("stage");
        fs::write(folder.path().join("later"), "").unwrap();
        fs::write(Path::new(&release.source).join("bin/serve"), "changed").unwrap();
        let fault = store.verify(&release.id).await.expect_err(&verify_script);
        assert_eq!(fault.kind, kind, "{verify_script}: {fault:?}");
        let staged = store.staged().await.unwrap().contains(&release.id);
        assert_eq!(staged, kind == FaultKind::Transient, "{verify_script}");
    }
}

/// Since Nix 2.22, the daemon warns about every ignored setting, even if it is unrelated to the
/// failure.
#[tokio::test]
async fn only_relevant_ignored_settings_are_blamed() {
    let warning = |setting: &str| {
        format!(
            "echo \"warning: ignoring the client-specified setting '{setting}', because it is a restricted setting and you are not a trusted user\" >&2"
        )
    };
    for (setting, keys, is_blamed) in [
        ("narinfo-cache-negative-ttl", None, false),
        ("narinfo-cache-negative-ttl", Some(vec!["cache-1:AAAA".to_owned()]), false),
        ("trusted-public-keys", Some(vec!["cache-1:AAAA".to_owned()]), true),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let arms =
            format!("*--realise*) {}; echo 'error: it broke' >&2; exit 1 ;;", warning(setting));
        let options =
            Options { trusted_public_keys: keys, ..fake_nix::options(folder.path(), &arms, "") };
        let source = folder.path().join("nix/store").join(NAME).display().to_string();
        let release = Release {
            id: NAME.parse().unwrap(),
            source,
            migrates: false,
            schema: None,
            definition: None,
            secrets: None,
        };
        let fault =
            fake_nix::open(options).stage(&release, &Progress::ignored()).await.expect_err(setting);
        let text = Chain(&fault).to_string();
        assert_eq!(text.contains("trusted-users"), is_blamed, "{setting}: {text}");
        assert_eq!(fault.kind == FaultKind::Permanent, is_blamed, "{setting}: {text}");
    }
}
