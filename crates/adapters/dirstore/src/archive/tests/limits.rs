//! Archives crafted to exhaust the stack, memory or disk.

use ports::fuzz::Fuzzer;
use tar::{Builder, EntryType, Header};

use super::{bad::archive_with, *};

fn empty_files(paths: impl IntoIterator<Item = String>) -> Vec<u8> {
    archive_with(|tar| {
        for path in paths {
            let mut header = Header::new_gnu();
            header.set_mode(0o644);
            header.set_size(0);
            tar.append_data(&mut header, path, &b""[..]).unwrap();
        }
    })
}

#[tokio::test]
async fn depth_and_names_are_limited() {
    let fixture = TestStore::new();
    fixture.resolve(&fixture.origin.put(empty_files(["a/".repeat(255) + "f"]))).await;
    let deep =
        fixture.resolve_error(&fixture.origin.put(empty_files(["a/".repeat(1900) + "f"]))).await;
    assert!(deep.contains("more than 256 levels deep"), "{deep}");
    for name in ["a".repeat(300), format!("{}/", "a".repeat(254)).repeat(16)] {
        let refusal = fixture.resolve_error(&fixture.origin.put(empty_files([name]))).await;
        assert!(refusal.contains("that the file system rejects"), "{refusal}");
    }
    let folder = format!("{}/", "a".repeat(250)).repeat(14);
    let long = fixture
        .resolve_error(&fixture.origin.put(empty_files((0..2000).map(|n| format!("{folder}{n}")))))
        .await;
    assert!(long.contains("file names add up to more than"), "{long}");
}

async fn wait_for_copies_at_most(fixture: &TestStore, limit: usize) {
    let waited = async {
        while fixture.temp_dirs().len() > limit {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), waited)
        .await
        .expect("the other copies are removed");
}

#[tokio::test]
async fn unpacked_copies_are_bounded_and_deduplicated() {
    let fixture = TestStore::new();
    let same = empty_files([]);
    for number in 0..3 {
        let address = format!("{}?build={number}", fixture.origin.put(same.clone()));
        fixture.origin.lock().archives.insert(address.clone(), same.clone().into());
        fixture.resolve(&address).await;
    }
    wait_for_copies_at_most(&fixture, 1).await;
    for number in 0..8 {
        fixture.resolve(&fixture.origin.put(empty_files([number.to_string()]))).await;
    }
    wait_for_copies_at_most(&fixture, 4).await;

    fixture.origin.lock().is_stalled = true;
    let before = fixture.origin.lock().offsets.len();
    for number in 10..16 {
        let source = fixture.origin.put(empty_files([number.to_string()]));
        let begun = fixture.store.prepare(&source, Duration::from_millis(10)).await;
        assert!(matches!(begun, Ok(Some(_))), "{begun:?}");
    }
    assert_eq!(fixture.origin.lock().offsets.len() - before, 4, "other downloads should be queued");
    fixture.origin.lock().is_stalled = false;
}

#[tokio::test]
async fn known_digest_is_verified_at_new_address() {
    let fixture = TestStore::new();
    let archive = empty_files([]);
    let source = fixture.origin.put(archive.clone());
    fixture.store.stage(&fixture.resolve(&source).await, &Progress::ignored()).await.unwrap();
    let forged = source.replace("/web-", "/api-");
    fixture.origin.lock().archives.insert(forged.clone(), vec![0; archive.len()].into());
    assert!(fixture.resolve_error(&forged).await.contains("its SHA-256 is"));
}

fn fuzzed(fuzzer: &mut Fuzzer) -> Vec<u8> {
    use EntryType::{
        Directory, GNULongLink, GNULongName, GNUSparse, Link, Regular, Symlink, XHeader,
    };
    let path = |fuzzer: &mut Fuzzer| {
        let parts: Vec<_> = (0..=fuzzer.below(3))
            .map(|_| fuzzer.pick(&["a", "a", "b", "bin", "serve", "migrate", ".", "..", ""]))
            .collect();
        let path = parts.join("/").into_bytes();
        if fuzzer.below(5) == 0 { fuzzer.mutate(&path) } else { path }
    };
    let add = |tar: &mut Builder<Vec<u8>>, fuzzer: &mut Fuzzer| {
        let kind = fuzzer.pick(&[
            Regular,
            Regular,
            Directory,
            Symlink,
            Link,
            GNULongName,
            GNULongLink,
            XHeader,
            GNUSparse,
        ]);
        let content =
            if kind == XHeader { fuzzer.mutate(b"12 path=a/b\n10 size=1\n") } else { path(fuzzer) };
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(fuzzer.pick(&[0, 0o644, 0o755, 0o7777]));
        header.set_size(content.len() as u64);
        let old = header.as_old_mut();
        for field in [&mut old.name, &mut old.linkname] {
            field.iter_mut().zip(path(fuzzer)).for_each(|(slot, byte)| *slot = byte);
        }
        for _ in 0..fuzzer.below(8).saturating_sub(5) {
            header.as_mut_bytes()[fuzzer.below(512)] = fuzzer.byte();
        }
        header.set_cksum();
        tar.append(&header, &content[..]).unwrap();
    };
    let archive = archive_with(|tar| (0..=fuzzer.below(4)).for_each(|_| add(tar, fuzzer)));
    if fuzzer.below(10) == 0 { fuzzer.mutate(&archive) } else { archive }
}

#[test]
fn fuzzed_archives_are_staged_whole_or_refused_as_invalid() {
    Fuzzer::run(100, |fuzzer| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let fixture = TestStore::new();
        runtime.block_on(async {
            match fixture.store.resolve(&fixture.origin.put(fuzzed(fuzzer))).await {
                Ok(release) => {
                    fixture.store.stage(&release, &Progress::ignored()).await.unwrap();
                    fixture.store.verify(&release.id).await.unwrap();
                }
                // A bad archive must be `Invalid`. A `Fault` would be retried indefinitely and
                // blamed on the host.
                Err(refusal) => {
                    assert!(
                        matches!(refusal, ResolveSourceError::Invalid { .. }),
                        "{}",
                        Chain(&refusal)
                    );
                }
            }
        });
        assert_eq!(
            fs::read_dir(fixture.folder.path()).unwrap().count(),
            1,
            "nothing is written beside the store"
        );
    });
}
