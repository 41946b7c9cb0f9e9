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
pub(super) fn with(more: impl FnOnce(&mut Tar)) -> Vec<u8> {
    let mut tar = Builder::new(Vec::new());
    add(&mut tar, "./bin/serve", EntryType::Regular, "", b"#!/bin/sh\n");
    more(&mut tar);
    zstd::encode_all(&*tar.into_inner().unwrap(), 1).unwrap()
}

#[tokio::test]
async fn what_leads_out_or_is_no_content_is_refused_and_nothing_is_written_anywhere() {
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
        (&[("out", Link, "none")], "out is a hard link to none, which is not an earlier file in the archive"),
        (&[("disk", Block, "")], "disk is a device; only files, directories and links are allowed"),
        (&[("pipe", Fifo, "")], "pipe is a pipe; only"),
        (&[("bin/serve", Regular, "")], "bin/serve appears twice"),
    ];
    for (entries, expected) in cases {
        let archive =
            with(|tar| entries.iter().for_each(|(path, kind, target)| add(tar, path, *kind, target, b"")));
        let said = fixture.refusal(&fixture.origin.put(archive)).await;
        assert!(said.contains(expected), "{said}, and not {expected}");
        assert_eq!(fixture.unfinished(), [""; 0], "{expected}");
    }
    let left: Vec<_> =
        fs::read_dir(fixture.folder.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left, ["state"], "something was written outside");
}

#[tokio::test]
async fn a_second_name_is_a_copy() {
    let fixture = TestStore::new();
    let archive = with(|tar| add(tar, "bin/migrate", EntryType::Link, "bin/serve", b""));
    let release = fixture.resolve(&fixture.origin.put(archive)).await;
    assert!(release.migrates);
    fixture.store.stage(&release, &Progress::ignored()).await.expect("it is staged");
    fixture.store.verify(&release.id).await.expect("it is whole");
}

#[tokio::test]
async fn what_would_fill_the_disk_or_the_memory_is_refused_early() {
    let fixture = TestStore::new();
    let zeros = vec![0; 20 << 20];
    let archive = with(|tar| add(tar, "zeros", EntryType::Regular, "", &zeros));
    let source = fixture.origin.put(archive.clone());
    for no_length in [false, true] {
        fixture.origin.lock().no_length = no_length;
        let said = fixture.refusal(&source).await;
        assert!(
            said.contains("unpacks to more than 100 times that size, which could fill the disk"),
            "{said}"
        );
    }
    // A 20 MiB file name.
    let archive = with(|tar| add(tar, "name", EntryType::GNULongName, "", &zeros));
    let said = fixture.refusal(&fixture.origin.put(archive)).await;
    assert!(said.contains("too much metadata between two files"), "{said}");
    assert_eq!(fixture.unfinished(), [""; 0]);
    let few = Limits { entries: 3, reserve_bytes: 0, ..Limits::default() };
    let fixture = TestStore::with_limits(few);
    let archive = with(|tar| ["a", "b"].iter().for_each(|path| add(tar, path, EntryType::Regular, "", b"")));
    let said = fixture.refusal(&fixture.origin.put(archive)).await;
    assert_eq!(said, "contains more than 3 files and directories");
}

#[tokio::test]
async fn what_is_not_whole_or_another_one_says_so() {
    let fixture = TestStore::new();
    let whole = packed(&fixture.release());
    let source = fixture.origin.put(whole.clone());
    let put =
        |bytes: &[u8]| drop(fixture.origin.lock().archives.insert(source.clone(), bytes.to_vec().into()));
    put(&whole[..whole.len() / 2]);
    let said = fixture.refusal(&source).await;
    assert!(said.starts_with("its SHA-256 is ") && said.contains("the upload is incomplete"), "{said}");
    put(&packed(&fixture.release()));
    let said = fixture.refusal(&source).await;
    assert!(said.contains("or it is a different archive"), "{said}");
    // The digest matches, because the archive was truncated before it was hashed.
    let said = fixture.refusal(&fixture.origin.put(whole[..whole.len() / 2].to_vec())).await;
    assert_eq!(said, "it is truncated");
    let said = fixture.refusal(&fixture.origin.put(b"<html>no such page</html>".to_vec())).await;
    assert!(said.starts_with("it is damaged or not a .tar.zst"), "{said}");
    let said = fixture.refusal("https://releases.example/web.tar.zst").await;
    assert!(said.starts_with("its SHA-256 is unknown"), "{said}");
    let digest = "0".repeat(64);
    let said = fixture.refusal(&format!("https://releases.example/web-{digest}?X-Amz-Signature=abc")).await;
    assert!(said.starts_with("its address contains a signature"), "{said}");
    assert_eq!(fixture.unfinished(), [""; 0]);
}
