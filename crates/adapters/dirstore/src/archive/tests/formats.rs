//! Gzip archives, single executables, and servers that alter their responses.

use std::io::Write as _;

use flate2::{Compression, write::GzEncoder};

use super::*;

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn tar_of(root: &Path) -> Vec<u8> {
    zstd::decode_all(&*packed(root)).unwrap()
}

#[tokio::test]
async fn gzip_archive_has_same_id_as_directory() {
    let fixture = TestStore::new();
    let root = fixture.release();
    let id = fixture.resolve(root.to_str().unwrap()).await.id;
    let tar = tar_of(&root);
    let multi_member = tar.chunks(3000).flat_map(gzip).collect();
    let padded = [gzip(&tar), vec![0; 10240]].concat();
    for archive in [gzip(&tar), multi_member, padded] {
        assert_eq!(fixture.resolve(&fixture.origin.put(archive)).await.id, id);
    }
}

#[tokio::test]
async fn gzip_checksum_digest_and_limits_are_enforced() {
    let fixture = TestStore::new();
    let root = fixture.release();
    let whole = gzip(&tar_of(&root));
    let mut wrong_checksum = whole.clone();
    wrong_checksum[whole.len() - 8] ^= 1;
    assert!(
        fixture
            .resolve_error(&fixture.origin.put(wrong_checksum))
            .await
            .starts_with("it is damaged")
    );
    assert!(
        fixture
            .resolve_error(&fixture.origin.put(whole[..5000].to_vec()))
            .await
            .contains("truncated")
    );

    // Trailing data must not bypass the digest check.
    let source = fixture.origin.put(whole.clone());
    let swapped = [gzip(&tar_of(&fixture.release())), vec![0; 9 << 20]].concat();
    fixture.origin.lock().archives.insert(source.clone(), swapped.into());
    assert!(fixture.resolve_error(&source).await.starts_with("its SHA-256 is"));

    fs::write(root.join("zeros"), vec![0; 16 << 20]).unwrap();
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(&tar_of(&root)).unwrap();
    assert!(
        fixture
            .resolve_error(&fixture.origin.put(encoder.finish().unwrap()))
            .await
            .contains("100 times")
    );
    assert_eq!(fixture.temp_dirs(), [""; 0]);
}

#[tokio::test]
async fn single_executable_becomes_bin_serve() {
    let fixture = TestStore::new();
    for program in [fs::read("/bin/sh").unwrap(), b"#!/bin/sh\nexec sleep 9\n".to_vec()] {
        let root = fixture.release();
        fs::remove_file(root.join("noise")).unwrap();
        fs::write(root.join("bin/serve"), &program).unwrap();
        // Deliver the magic bytes one at a time.
        fixture.origin.lock().cuts = [1, 1, 1].into();
        let release = fixture.resolve(&fixture.origin.put(program.clone())).await;
        assert_eq!(
            (&release.id, release.migrates),
            (&fixture.resolve(root.to_str().unwrap()).await.id, false)
        );
        fixture.store.stage(&release, &Progress::ignored()).await.unwrap();
        let serve = fixture.store.verify(&release.id).await.unwrap().join("bin/serve");
        assert_eq!(fs::read(&serve).unwrap(), program);
        assert_eq!(fs::metadata(&serve).unwrap().permissions().mode() & 0o777, 0o555);
    }
}

#[tokio::test]
async fn download_resumes_from_mirror_with_different_etag() {
    let fixture = TestStore::new();
    let source = fixture.origin.put(packed(&fixture.release()));
    fixture.origin.lock().has_mirrors = true;
    fixture.origin.lock().cuts = [2500].into();
    fixture.resolve(&source).await;
    assert_eq!(fixture.origin.lock().offsets, [0, 2500]);
}

#[tokio::test]
async fn digest_detects_same_size_replacement() {
    let fixture = TestStore::new();
    let program = |filler| [&b"#!"[..], &[filler; 5000]].concat();
    let source = fixture.origin.put(program(b'a'));
    fixture.origin.lock().replacement = Some(program(b'b').into());
    fixture.origin.lock().cuts = [2500].into();
    assert!(fixture.resolve_error(&source).await.contains("replaced during the download"));
}

#[tokio::test]
async fn content_encoding_is_reported_only_on_digest_mismatch() {
    let fixture = TestStore::new();
    fixture.origin.lock().encoding = Some("gzip".into());
    fixture.resolve(&fixture.origin.put(gzip(&tar_of(&fixture.release())))).await;
    assert!(
        !fixture
            .resolve_error(&fixture.origin.put(gzip(b"no tar")))
            .await
            .contains("Content-Encoding")
    );
    let archive = packed(&fixture.release());
    let source = fixture.origin.put(archive.clone());
    fixture.origin.lock().archives.insert(source.clone(), gzip(&archive).into());
    assert!(fixture.resolve_error(&source).await.contains("Content-Encoding \"gzip\""));
}
