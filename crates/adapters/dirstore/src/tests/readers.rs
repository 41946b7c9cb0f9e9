//! Access to private files. Switching users needs root; without root, only the file modes are
//! checked.

use std::{os::unix::process::CommandExt as _, process::Command};

use model::ServiceName;

use super::*;

const WEB_UID: u32 = 3_999_001;
const API_UID: u32 = 3_999_002;
const OTHER_USER: u32 = 3_999_003;

fn may_read(user: u32, path: &Path) -> bool {
    let mut cat = Command::new("cat");
    cat.arg(path).uid(user).gid(user).output().expect("run cat").status.success()
}

fn service(name: &str) -> ServiceName {
    name.parse().expect("name should be valid")
}

/// Stages a release with a private file, directory and executable, and one public file.
async fn stage_private_files(fixture: &TestStore) -> (Release, PathBuf) {
    let root = fixture.release();
    fs::create_dir(root.join("keys")).unwrap();
    write(&root, "keys/customer", "of the customer", 0o644);
    fs::set_permissions(root.join("keys"), Permissions::from_mode(0o750)).unwrap();
    write(&root, "master.key", "of the shop", 0o600);
    write(&root, "bin/serve", "#!/bin/sh\n# password\n", 0o700);
    write(&root, "page", "for all", 0o644);
    fs::set_permissions(fixture.folder.path(), Permissions::from_mode(0o755)).unwrap();
    fixture.stage_and_remove_source(&root).await
}

const SECRETS: [&str; 3] = ["master.key", "keys/customer", "bin/serve"];

#[tokio::test]
#[ignore = "needs root"]
async fn only_service_users_can_read_private_files() {
    let fixture = TestStore::new().await;
    let (release, copy) = stage_private_files(&fixture).await;
    assert_eq!(
        ["master.key", "keys", "bin/serve", "page"].map(|path| mode(&copy.join(path))),
        [0o400, 0o500, 0o500, 0o444]
    );
    if !rustix::process::geteuid().is_root() {
        return eprintln!("skipped: it needs root");
    }
    let assert_readers = |readers: &[u32], when: &str| {
        for user in [WEB_UID, API_UID, OTHER_USER] {
            for path in SECRETS {
                assert_eq!(
                    may_read(user, &copy.join(path)),
                    readers.contains(&user),
                    "{user}, {path}, {when}"
                );
            }
            assert!(may_read(user, &copy.join("page")), "{user} {when}");
        }
    };
    assert_readers(&[], "before any service uses it");
    let grant_access = async |name, user| {
        fixture.store.grant_access(&release.id, &service(name), user).await.expect("grant access");
    };
    grant_access("web", Some(WEB_UID)).await;
    assert_readers(&[WEB_UID], "with one service");
    grant_access("api", Some(API_UID)).await;
    assert_readers(&[WEB_UID, API_UID], "with two services");
    grant_access("web", Some(API_UID)).await;
    assert_readers(&[API_UID], "after a service changes its user");
    grant_access("web", None).await;
    grant_access("api", None).await;
    assert_readers(&[], "when both run as the agent's user");
}

#[tokio::test]
async fn restored_files_stay_private() {
    let fixture = TestStore::new().await;
    let (release, copy) = stage_private_files(&fixture).await;
    fs::set_permissions(&copy, Permissions::from_mode(0o755)).unwrap();
    fs::remove_file(copy.join("master.key")).unwrap();
    atomicfile::remove_tree(&copy.join("keys")).unwrap();
    fixture.prepare_start(&release).await;
    assert_eq!(
        ["master.key", "keys", "page"].map(|path| mode(&copy.join(path))),
        [0o400, 0o500, 0o444]
    );
    assert_eq!(
        mode(&fixture.releases().join(".originals")),
        0o700,
        "repair copies should be private too"
    );
}

#[tokio::test]
#[ignore = "needs root"]
async fn file_capabilities_are_kept() {
    if !rustix::process::geteuid().is_root() {
        return eprintln!("skipped: it needs root");
    }
    let fixture = TestStore::new().await;
    let root = fixture.release();
    write(&root, "bin/web", "a program", 0o755);
    let name = "security.capability";
    let net_bind_service = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    rustix::fs::setxattr(
        root.join("bin/web"),
        name,
        &net_bind_service,
        rustix::fs::XattrFlags::empty(),
    )
    .unwrap();
    let (release, copy) = fixture.stage_and_remove_source(&root).await;
    let capabilities = |path: &Path| {
        let mut value = [0; 64];
        rustix::fs::getxattr(path, name, &mut value).map(|length| value[..length].to_vec())
    };
    assert_eq!(capabilities(&copy.join("bin/web")).unwrap(), net_bind_service);
    fs::remove_file(copy.join("bin/web")).unwrap();
    fixture.prepare_start(&release).await;
    assert_eq!(capabilities(&copy.join("bin/web")).unwrap(), net_bind_service);
}
