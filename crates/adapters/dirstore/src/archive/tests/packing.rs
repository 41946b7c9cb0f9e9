//! Packing is reproducible.

use super::*;

/// Two copies of a release that differ in location, creation order and group permissions.
fn equivalent_releases(fixture: &TestStore) -> [PathBuf; 2] {
    let make = |name: &str, paths: &[&str], mode: u32| {
        let root = fixture.folder.path().join(name);
        fs::create_dir_all(root.join("bin")).unwrap();
        for path in paths {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            write(&root, path, "the same", mode);
        }
        write(&root, "bin/serve", "#!/bin/sh\n", mode | 0o111);
        symlink("bin/serve", root.join("run")).unwrap();
        root
    };
    let long = "share/".to_owned() + &"long/".repeat(30) + "name";
    [make("one", &["a", "b/c", &long], 0o644), make("two", &[&long, "b/c", "a"], 0o664)]
}

#[tokio::test]
async fn same_content_is_packed_to_the_same_bytes() {
    let fixture = TestStore::new();
    let [one, two] = equivalent_releases(&fixture);
    let later = fs::File::open(two.join("a")).unwrap();
    later.set_modified(std::time::SystemTime::UNIX_EPOCH + Duration::from_secs(77)).unwrap();
    assert_eq!(packed(&one), packed(&two));
    write(&two, "a", "another", 0o644);
    assert_ne!(packed(&one), packed(&two));
}

#[tokio::test]
async fn pack_reports_progress_size_and_digest() {
    let fixture = TestStore::new();
    let [root, _] = equivalent_releases(&fixture);
    let mut archive = Vec::new();
    let mut progress = StageProgress::default();
    let summary = pack(&root, &|_, _| true, &mut archive, |so_far| progress = so_far).unwrap();
    assert_eq!((progress.bytes_done, progress.bytes), (34, 34));
    assert_eq!(summary.bytes, archive.len() as u64);
    assert_eq!(summary.sha256, hex(&Sha256::digest(&archive)));
    assert_eq!(summary.release, fixture.resolve(root.to_str().unwrap()).await.id);
    // The output is standard zstd, with the uncompressed size in its header.
    let length = zstd::zstd_safe::get_frame_content_size(&archive).unwrap();
    assert_eq!(length, Some(zstd::decode_all(&*archive).unwrap().len() as u64));
}

#[test]
fn pack_rejects_invalid_release() {
    let fixture = TestStore::new();
    let root = fixture.release();
    symlink("../../other", root.join("bin/other")).unwrap();
    let Err(ResolveSourceError::Invalid { problem, .. }) =
        pack(&root, &|_, _| true, Vec::new(), drop)
    else {
        panic!("packing should fail")
    };
    assert!(problem.contains("points outside the release"), "{problem}");
    fs::remove_dir_all(root.join("bin")).unwrap();
    let Err(ResolveSourceError::Invalid { problem, .. }) =
        pack(&root, &|_, _| true, Vec::new(), drop)
    else {
        panic!("packing should fail")
    };
    assert!(problem.starts_with("has no bin/serve"), "{problem}");
}
