//! Malformed and malicious archives.

use tar::{Builder, EntryType, Header};

use super::*;

type Tar = Builder<Vec<u8>>;

fn add(tar: &mut Tar, path: &str, kind: EntryType, target: &str, content: &[u8]) {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(0o755);
    header.set_size(content.len() as u64);
    // Write the raw name to bypass the `tar` crate's path validation.
    header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
    header.set_link_name_literal(target).unwrap();
    header.set_cksum();
    tar.append(&header, content).unwrap();
}

/// Builds an archive with `bin/serve` and the entries that `more` adds.
pub(super) fn archive_with(more: impl FnOnce(&mut Tar)) -> Vec<u8> {
    let mut tar = Builder::new(Vec::new());
    add(&mut tar, "./bin/serve", EntryType::Regular, "", b"#!/bin/sh\n");
    more(&mut tar);
    zstd::encode_all(&*tar.into_inner().unwrap(), 1).unwrap()
}

#[tokio::test]
async fn escaping_paths_and_special_files_are_rejected() {
    use EntryType::{Block, Fifo, Link, Regular, Symlink};
    let fixture = TestStore::new();
    let outside = fixture.folder.path().join("outside");
    let absolute = outside.to_str().unwrap();
    type Entry<'a> = (&'a str, EntryType, &'a str);
    let cases: [(&[Entry], &str); 10] = [
        (&[("../outside", Regular, "")], "../outside points outside the archive"),
        (&[("bin/../../../outside", Regular, "")], "points outside the archive"),
        (&[(absolute, Regular, "")], "points outside the archive"),
        (&[("out", Symlink, "../..")], "out is a link to ../.., which points outside the release"),
        (
            &[("out", Symlink, "../.."), ("out/outside", Regular, "")],
            "is below out, which is not a directory",
        ),
        (&[("out", Link, "../outside")], "../outside points outside the archive"),
        (
            &[("out", Link, "none")],
            "out is a hard link to none, which is not an earlier file in the archive",
        ),
        (&[("disk", Block, "")], "disk is a device; only files, directories and links are allowed"),
        (&[("pipe", Fifo, "")], "pipe is a pipe; only"),
        (&[("bin/serve", Regular, "")], "bin/serve appears twice"),
    ];
    for (entries, expected) in cases {
        let archive = archive_with(|tar| {
            entries.iter().for_each(|(path, kind, target)| add(tar, path, *kind, target, b""));
        });
        let error = fixture.resolve_error(&fixture.origin.put(archive)).await;
        assert!(error.contains(expected), "{error}, expected {expected}");
        assert_eq!(fixture.temp_dirs(), [""; 0], "{expected}");
    }
    let left: Vec<_> = fs::read_dir(fixture.folder.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    assert_eq!(left, ["state"], "something was written outside");
}

#[tokio::test]
async fn hard_link_is_unpacked_as_copy() {
    let fixture = TestStore::new();
    let archive = archive_with(|tar| add(tar, "bin/migrate", EntryType::Link, "bin/serve", b""));
    let release = fixture.resolve(&fixture.origin.put(archive)).await;
    assert!(release.migrates);
    fixture.store.stage(&release, &Progress::ignored()).await.expect("release should be staged");
    fixture.store.verify(&release.id).await.expect("verify");
}

#[tokio::test]
async fn decompression_bombs_are_rejected_early() {
    let fixture = TestStore::new();
    let zeros = vec![0; 20 << 20];
    let archive = archive_with(|tar| add(tar, "zeros", EntryType::Regular, "", &zeros));
    let source = fixture.origin.put(archive.clone());
    for no_length in [false, true] {
        fixture.origin.lock().no_length = no_length;
        let error = fixture.resolve_error(&source).await;
        assert!(
            error.contains("unpacks to more than 100 times that size, which could fill the disk"),
            "{error}"
        );
    }
    // A 20 MiB file name.
    let archive = archive_with(|tar| add(tar, "name", EntryType::GNULongName, "", &zeros));
    let error = fixture.resolve_error(&fixture.origin.put(archive)).await;
    assert!(error.contains("too much metadata between two files"), "{error}");
    assert_eq!(fixture.temp_dirs(), [""; 0]);
    let limits = Limits { entries: 3, reserve_bytes: 0, ..Limits::default() };
    let fixture = TestStore::with_limits(limits);
    let archive = archive_with(|tar| {
        ["a", "b"].iter().for_each(|path| add(tar, path, EntryType::Regular, "", b""));
    });
    let error = fixture.resolve_error(&fixture.origin.put(archive)).await;
    assert_eq!(error, "contains more than 3 files and directories");
}

#[tokio::test]
async fn truncated_or_mismatched_archive_is_rejected() {
    let fixture = TestStore::new();
    let whole = packed(&fixture.release());
    let source = fixture.origin.put(whole.clone());
    let put = |bytes: &[u8]| {
        drop(fixture.origin.lock().archives.insert(source.clone(), bytes.to_vec().into()));
    };
    put(&whole[..whole.len() / 2]);
    let error = fixture.resolve_error(&source).await;
    assert!(
        error.starts_with("its SHA-256 is ") && error.contains("the upload is incomplete"),
        "{error}"
    );
    put(&packed(&fixture.release()));
    let error = fixture.resolve_error(&source).await;
    assert!(error.contains("or it is a different archive"), "{error}");
    // The digest matches, because the archive was truncated before it was hashed.
    let error = fixture.resolve_error(&fixture.origin.put(whole[..whole.len() / 2].to_vec())).await;
    assert_eq!(error, "it is truncated");
    let error =
        fixture.resolve_error(&fixture.origin.put(b"<html>no such page</html>".to_vec())).await;
    assert!(error.starts_with("it is damaged or not a .tar.zst"), "{error}");
    let error = fixture.resolve_error("https://releases.example/web.tar.zst").await;
    assert!(error.starts_with("its SHA-256 is unknown"), "{error}");
    let digest = "0".repeat(64);
    let error = fixture
        .resolve_error(&format!("https://releases.example/web-{digest}?X-Amz-Signature=abc"))
        .await;
    assert!(error.starts_with("its address contains a signature"), "{error}");
    assert_eq!(fixture.temp_dirs(), [""; 0]);
}
