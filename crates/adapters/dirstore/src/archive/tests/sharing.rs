//! Hard links between releases, which must not spread corruption.

use std::{collections::BTreeSet, fs::File, os::unix::fs::MetadataExt as _, time::SystemTime};

use model::ServiceName;
use ports::{Parcels as _, parcels::Missing};

use super::{
    parcels::{open, parcel},
    *,
};
use crate::sharing::{BATCH_FILES, has_reflinks};

const SERVICE_UID: Option<u32> = Some(3_999_001);

#[derive(Debug, Clone, Copy)]
enum Delivery {
    Upload,
    /// The release is staged from a directory on the host.
    OwnPath,
}

/// A store in which the service `web` runs a first release.
struct Host {
    fixture: TestStore,
    source: PathBuf,
    first: ReleaseId,
    delivery: Delivery,
}

fn name(service: &str) -> ServiceName {
    service.parse().unwrap()
}

/// Creates one host for each kind of `Delivery`. Returns no hosts, which skips the test, without
/// root or on a file system with reflinks.
async fn hosts(user: Option<u32>) -> Vec<Host> {
    let mut hosts = Vec::new();
    for delivery in [Delivery::Upload, Delivery::OwnPath] {
        let fixture = TestStore::new();
        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: it needs root");
            break;
        }
        if has_reflinks(&fixture.folder.path().join("probe")) {
            eprintln!("skipped: the temporary directory has reflinks");
            break;
        }
        let source = fixture.release();
        for (path, mode) in
            [("same", 0o644), ("private", 0o600), ("mode", 0o644), ("renamed", 0o644)]
        {
            write(&source, path, &format!("the content of {path}"), mode);
        }
        let release = fixture.resolve(source.to_str().unwrap()).await;
        fixture.store.directories().stage(&release, &Progress::ignored()).await.unwrap();
        let host = Host { fixture, source, first: release.id, delivery };
        host.start(&host.first, "web", user).await;
        hosts.push(host);
    }
    hosts
}

impl Host {
    fn path(&self, release: &ReleaseId, file: &str) -> PathBuf {
        self.fixture.releases().join(release.as_str()).join(file)
    }

    async fn start(&self, release: &ReleaseId, service: &str, user: Option<u32>) {
        self.fixture.store.verify(release).await.unwrap();
        self.fixture
            .store
            .directories()
            .prepare_start(release, &name(service), user)
            .await
            .unwrap();
    }

    /// Stages and starts the current content of the source directory, and records that release as
    /// `first`.
    async fn run_source(&mut self) {
        let release = self.fixture.resolve(self.source.to_str().unwrap()).await;
        self.fixture.store.directories().stage(&release, &Progress::ignored()).await.unwrap();
        self.start(&release.id, "web", SERVICE_UID).await;
        self.first = release.id;
    }

    /// Changes one file, stages the result, and waits for its repair copies.
    async fn stage_next(&self) -> ReleaseId {
        write(&self.source, "bin/serve", "#!/bin/sh\necho next\n", 0o755);
        let local = open(&self.source);
        let bases = [self.first.clone()];
        let store = self.fixture.store.used_by(&name("web"), false);
        match self.delivery {
            Delivery::Upload => {
                let Ok(Some(Missing::Files(base))) = store.missing(&local.id(), &bases, &[]).await
                else {
                    panic!()
                };
                self.fixture
                    .receive(&local.id(), &bases, parcel(&local, base.as_ref()).0)
                    .await
                    .unwrap();
            }
            Delivery::OwnPath => {
                let release = self.fixture.resolve(self.source.to_str().unwrap()).await;
                store.stage(&release, &Progress::ignored()).await.unwrap();
            }
        }
        store.collect(&BTreeSet::new()).await.unwrap();
        local.id()
    }

    /// The files of a release that have more than one hard link.
    fn linked(&self, release: &ReleaseId) -> Vec<&'static str> {
        let is_linked = |file: &&str| {
            self.path(release, file).metadata().is_ok_and(|metadata| metadata.nlink() > 1)
        };
        ["bin/serve", "mode", "moved", "noise", "private", "renamed", "same"]
            .into_iter()
            .filter(is_linked)
            .collect()
    }

    fn text(&self, release: &ReleaseId, file: &str) -> String {
        fs::read_to_string(self.path(release, file)).unwrap()
    }

    fn modified(&self, release: &ReleaseId, file: &str) -> SystemTime {
        self.path(release, file).metadata().unwrap().modified().unwrap()
    }

    /// Overwrites the file `same` in place, and keeps its size and time.
    fn damage(&self, release: &ReleaseId) {
        let modified = self.modified(release, "same");
        fs::write(self.path(release, "same"), "THE CONTENT OF SAME").unwrap();
        File::open(self.path(release, "same")).unwrap().set_modified(modified).unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn only_unchanged_public_files_are_linked() {
    for host in hosts(SERVICE_UID).await {
        fs::set_permissions(host.source.join("mode"), Permissions::from_mode(0o755)).unwrap();
        fs::rename(host.source.join("renamed"), host.source.join("moved")).unwrap();
        let next = host.stage_next().await;
        assert_eq!(host.linked(&next), ["noise", "same"], "{:?}", host.delivery);
        assert_eq!(host.path(&host.first, "mode").metadata().unwrap().mode() & 0o777, 0o444);
        let copies = fs::read_dir(host.fixture.releases().join(".originals/files")).unwrap();
        let links: BTreeSet<u64> =
            copies.map(|copy| copy.unwrap().metadata().unwrap().nlink()).collect();
        assert_eq!(links, [1].into());
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn writable_release_is_never_linked() {
    for (web, worker) in [(None, SERVICE_UID), (Some(0), SERVICE_UID), (SERVICE_UID, None)] {
        for host in hosts(web).await {
            host.start(&host.first, "worker", worker).await;
            assert_eq!(
                host.linked(&host.stage_next().await),
                [""; 0],
                "{web:?}, {worker:?}, {:?}",
                host.delivery
            );
        }
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn files_are_unshared_for_service_with_write_access() {
    for host in hosts(SERVICE_UID).await {
        let next = host.stage_next().await;
        assert!(host.linked(&next).contains(&"same"));
        let before = host.modified(&next, "same");
        host.fixture.store.directories().grant_access(&next, &name("worker"), None).await.unwrap();
        assert_eq!((host.linked(&next), host.modified(&next, "same")), (vec![], before));
        host.start(&next, "worker", None).await;
        host.damage(&next);
        assert_eq!(host.text(&host.first, "same"), "the content of same");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn unsharing_is_retried_after_full_disk() {
    for host in hosts(SERVICE_UID).await {
        let next = host.stage_next().await;
        let worker = name("worker");
        let no_room = Limits { reserve_bytes: u64::MAX, ..Limits::default() };
        let full = Store::with_limits(host.fixture.releases(), KEEP, no_room).unwrap();
        let refused = full.grant_access(&next, &worker, None).await.unwrap_err();
        assert!(Chain(&refused).to_string().contains("of free space"));
        full.prepare_start(&next, &worker, None).await.unwrap();
        assert!(host.linked(&next).contains(&"same"));
        host.start(&next, "worker", None).await;
        assert_eq!(host.linked(&next), [""; 0]);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn batched_linking_skips_only_damaged_file() {
    for mut host in hosts(SERVICE_UID).await {
        let files: Vec<String> =
            (0..BATCH_FILES + 100).map(|number| format!("file-{number}")).collect();
        files.iter().for_each(|file| write(&host.source, file, file, 0o644));
        host.run_source().await;
        fs::write(host.path(&host.first, "file-700"), "damaged").unwrap();
        let next = host.stage_next().await;
        let is_copy = |file: &&String| host.path(&next, file).metadata().unwrap().nlink() == 1;
        assert_eq!(files.iter().filter(is_copy).collect::<Vec<_>>(), ["file-700"]);
        assert_eq!(host.text(&next, "file-700"), "file-700");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn damaged_file_is_not_linked_into_next_release() {
    for host in hosts(SERVICE_UID).await {
        host.damage(&host.first);
        fs::set_permissions(host.path(&host.first, "mode"), Permissions::from_mode(0o666)).unwrap();
        let next = host.stage_next().await;
        assert_eq!(host.text(&next, "same"), "the content of same", "{:?}", host.delivery);
        assert_eq!(host.linked(&next), ["noise", "renamed"]);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn overwritten_shared_file_is_restored_everywhere() {
    for host in hosts(SERVICE_UID).await {
        let next = host.stage_next().await;
        host.damage(&host.first);
        for release in [&next, &host.first] {
            assert_eq!(host.text(release, "same"), "THE CONTENT OF SAME");
            host.start(release, "web", SERVICE_UID).await;
            assert_eq!(host.text(release, "same"), "the content of same");
        }
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn shared_mode_and_owner_are_restored_on_start() {
    for host in hosts(SERVICE_UID).await {
        let next = host.stage_next().await;
        host.start(&next, "web", SERVICE_UID).await;
        fs::set_permissions(host.path(&next, "same"), Permissions::from_mode(0o600)).unwrap();
        std::os::unix::fs::chown(host.path(&next, "noise"), SERVICE_UID, None).unwrap();
        host.start(&host.first, "web", SERVICE_UID).await;
        for file in ["same", "noise"] {
            let metadata = host.path(&host.first, file).metadata().unwrap();
            assert_eq!((metadata.mode() & 0o777, metadata.uid()), (0o444, 0), "{file}");
        }
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn shared_mtimes_change_on_start_not_staging() {
    for host in hosts(SERVICE_UID).await {
        let before = host.modified(&host.first, "same");
        let next = host.stage_next().await;
        assert!(
            host.linked(&next).contains(&"same") && host.modified(&host.first, "same") == before
        );
        host.start(&next, "web", SERVICE_UID).await;
        assert!(before < host.modified(&next, "same"));
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn linking_keeps_file_capabilities_per_release() {
    let name = "security.capability";
    let flags = rustix::fs::XattrFlags::empty();
    let net_bind_service = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    for mut host in hosts(SERVICE_UID).await {
        for program in ["bin/had", "bin/gets"] {
            write(&host.source, program, program, 0o755);
        }
        rustix::fs::setxattr(host.source.join("bin/had"), name, &net_bind_service, flags).unwrap();
        host.run_source().await;
        rustix::fs::removexattr(host.source.join("bin/had"), name).unwrap();
        let keeps_capabilities = matches!(host.delivery, Delivery::OwnPath);
        if keeps_capabilities {
            rustix::fs::setxattr(host.source.join("bin/gets"), name, &net_bind_service, flags)
                .unwrap();
        }
        let next = host.stage_next().await;
        let has_capabilities =
            |release, file| crate::capabilities::has(&host.path(release, file)).unwrap();
        let found = [
            has_capabilities(&next, "bin/had"),
            has_capabilities(&next, "bin/gets"),
            has_capabilities(&host.first, "bin/gets"),
        ];
        assert_eq!(found, [false, keeps_capabilities, false]);
    }
}
