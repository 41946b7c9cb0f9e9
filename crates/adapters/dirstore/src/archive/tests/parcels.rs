//! Uploads, and transfers from one store to another.

use std::io::Cursor;

use ports::{
    Parcels as _,
    parcels::{Base, Extent, Missing},
};

use super::*;

pub(super) fn open(path: &Path) -> LocalRelease {
    let target = ports::store::Target::Service;
    match path.is_file() {
        true => LocalRelease::from_file(
            path,
            &path.with_extension("unpacked"),
            target,
            &ImageOptions::default(),
            drop,
        )
        .unwrap(),
        false => LocalRelease::from_directory(path, &|_, _| true, target, drop).unwrap(),
    }
}

/// Writes a parcel, and returns it with the number of files that it includes.
pub(super) fn parcel(release: &LocalRelease, base: Option<&Base>) -> (Vec<u8>, usize) {
    let mut bytes = Vec::new();
    let files = release.write_parcel(base, &mut bytes, drop).unwrap();
    (bytes, files)
}

impl TestStore {
    pub(super) async fn receive(
        &self,
        id: &ReleaseId,
        bases: &[ReleaseId],
        parcel: Vec<u8>,
    ) -> Result<PathBuf, String> {
        let imported = self.store.import(id, bases, Box::new(Cursor::new(parcel))).await;
        let release =
            imported.and_then(|it| it.release).map_err(|error| Chain(&error).to_string())?;
        self.store.stage(&release, &Progress::ignored()).await.unwrap();
        Ok(self.store.verify(id).await.unwrap())
    }

    /// Stages a directory, and returns it as the base for an incremental upload.
    async fn base(&self, root: &Path) -> Base {
        let release = self.resolve(root.to_str().unwrap()).await;
        self.store.stage(&release, &Progress::ignored()).await.unwrap();
        match self.store.missing(&release.id, std::slice::from_ref(&release.id), &[]).await.unwrap()
        {
            Some(Missing::Files(Some(base))) => base,
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn upload_sends_only_new_files_and_keeps_modes() {
    let host = TestStore::new();
    let root = host.release();
    let base = host.base(&root).await;
    fs::rename(root.join("noise"), root.join("a-renamed")).unwrap();
    fs::create_dir(root.join("empty")).unwrap();
    symlink("bin/serve", root.join("run")).unwrap();
    write(&root, "private", "secret", 0o600);
    let (bytes, files) = parcel(&open(&root), Some(&base));
    assert!(files == 1 && bytes.len() < 300, "{files} files in {} bytes", bytes.len());
    let id = host.resolve(root.to_str().unwrap()).await.id;
    let refused = host.receive(&id, &[], bytes.clone()).await.unwrap_err();
    assert!(refused.contains("not a release of this service"), "{refused}");
    let staged = host.receive(&id, &[base.release], bytes).await.unwrap();
    assert_eq!(fs::metadata(staged.join("private")).unwrap().permissions().mode() & 0o777, 0o400);
}

#[tokio::test]
async fn export_uses_original_of_modified_file() {
    let holder = TestStore::new();
    let joiner = TestStore::new();
    let id = holder.base(&holder.release()).await.release;
    let changed = holder.releases().join(id.as_str()).join("noise");
    fs::set_permissions(&changed, Permissions::from_mode(0o644)).unwrap();
    fs::write(changed, "changed").unwrap();
    let file = holder.folder.path().join("parcel");
    holder
        .store
        .export(&id, Extent::Whole, Box::new(fs::File::create(&file).unwrap()))
        .await
        .unwrap();
    joiner.receive(&id, &[], fs::read(file).unwrap()).await.unwrap();
}

#[test]
fn upload_fails_if_file_changes_after_hashing() {
    let client = TestStore::new();
    let root = client.release();
    let release = open(&root);
    write(&root, "bin/serve", "#!/bin/sh\necho 9\n", 0o755);
    let error = release.write_parcel(None, Vec::new(), drop).unwrap_err().to_string();
    assert!(error.ends_with("bin/serve changed while it was read"), "{error}");
}

#[test]
#[ignore = "needs root"]
fn file_capabilities_fail_the_upload() {
    let client = TestStore::new();
    let root = client.release();
    let net_bind_service = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let flags = rustix::fs::XattrFlags::empty();
    if rustix::fs::setxattr(root.join("bin/serve"), "security.capability", &net_bind_service, flags)
        .is_err()
    {
        assert!(std::env::var_os("CI").is_none(), "cannot set file capabilities");
        return eprintln!("skipped: setting file capabilities needs root");
    }
    let in_directory = open(&root).write_parcel(None, Vec::new(), drop).err();
    let single_file = LocalRelease::from_file(
        &root.join("bin/serve"),
        &client.folder.path().join("unpacked"),
        ports::store::Target::Service,
        &ImageOptions::default(),
        drop,
    )
    .err();
    for error in [in_directory, single_file] {
        assert!(error.unwrap().to_string().contains("bin/serve has file capabilities"));
    }
}

#[tokio::test]
async fn import_enforces_limits_and_free_space() {
    let usual = Limits { reserve_bytes: 0, ..Limits::default() };
    for (limits, message) in [
        (Limits { entries: 2, ..usual }, "more than 2 files"),
        (Limits { bytes: 1024, ..usual }, "more than 1.0 KiB"),
        (Limits { reserve_bytes: u64::MAX, ..usual }, "of free space"),
    ] {
        let host = TestStore::with_limits(limits);
        let release = open(&host.release());
        let error = host.receive(&release.id(), &[], parcel(&release, None).0).await.unwrap_err();
        assert!(error.contains(message) && host.temp_dirs().is_empty(), "{error}");
    }
}

#[tokio::test]
async fn invalid_parcel_is_rejected_and_cleaned_up() {
    let host = TestStore::new();
    let release = open(&host.release());
    let plain = zstd::decode_all(&parcel(&release, None).0[..]).unwrap();
    let replaced = |old: &[u8], new: &[u8]| {
        let at = plain.windows(old.len()).position(|window| window == old).unwrap();
        [&plain[..at], new, &plain[at + old.len()..]].concat()
    };
    for (forged, message) in [
        (replaced(b"noise", b"../xy"), "points outside"),
        (replaced(b"echo 0", b"echo 1"), "do not match the release id"),
        (replaced(&12_817_u64.to_le_bytes(), &20_u64.to_le_bytes()), "larger than announced"),
        (replaced(b"parcel 1", b"parcel 2"), "unknown format"),
        (plain[..plain.len() - 1].to_vec(), "truncated in noise"),
    ] {
        let error = host
            .receive(&release.id(), &[], zstd::encode_all(&forged[..], 0).unwrap())
            .await
            .unwrap_err();
        assert!(error.contains(message), "{error}");
        assert!(host.temp_dirs().is_empty() && host.store.staged().await.unwrap().is_empty());
    }
}
