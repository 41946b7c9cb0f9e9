use std::os::unix::fs::symlink;

use tempfile::{TempDir, tempdir};

use super::*;

fn assets(state: &TempDir) -> Assets {
    Assets::of(state.path(), &"web".parse().unwrap())
}

fn served_dir(state: &TempDir, release: &str) -> PathBuf {
    assets(state).mirrors.join(release).join("assets")
}

/// Writes a release and its mirror. Each file contains the release's id.
fn release(state: &TempDir, id: &str, files: &[&str]) -> Source {
    let root = state.path().join(id);
    for folder in [root.join("assets"), served_dir(state, id)] {
        for file in files {
            fs::create_dir_all(parent(&folder.join(file))).unwrap();
            fs::write(folder.join(file), id).unwrap();
        }
    }
    let folder = PathBuf::from("assets");
    Source {
        release: id.parse().unwrap(),
        application: None,
        root,
        target: Some(folder.clone()),
        folder,
    }
}

fn names(folder: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn release_keeps_its_own_files_and_manifest() {
    let state = tempdir().unwrap();
    let legacy = format!("manifest-{}.json", "a".repeat(32));
    let files =
        ["app.js", "app.js.gz", "1.js", "1.js.gz", ".sprockets-manifest-1.json", &legacy, "a.php"];
    let sources = [release(&state, "one", &files), release(&state, "two", &["app.js"])];
    assets(&state).share(&sources, None).unwrap();
    assert_eq!(names(&served_dir(&state, "two")), ["1.js", "1.js.gz", "app.js"]);
    assert_eq!(fs::read_to_string(served_dir(&state, "two").join("app.js")).unwrap(), "two");
}

#[test]
fn links_are_never_followed() {
    let state = tempdir().unwrap();
    let outside = tempdir().unwrap();
    fs::write(outside.path().join("kept"), "").unwrap();
    let one = release(&state, "one", &["js/1.js", "js/kept"]);
    let two = release(&state, "two", &["2.js"]);
    let linked = Source { folder: "link".into(), ..release(&state, "three", &["3.js"]) };
    let absolute = Source { folder: outside.path().into(), ..release(&state, "four", &["4.js"]) };
    for link in [
        one.root.join("assets/out"),
        served_dir(&state, "two").join("js"),
        linked.root.join("link"),
    ] {
        symlink(outside.path(), link).unwrap();
    }
    symlink(outside.path().join("kept"), one.root.join("assets/file")).unwrap();
    let in_use = [two.release.clone()].into();
    assets(&state).share(&[one, two, linked, absolute], None).unwrap();
    assert_eq!(names(&served_dir(&state, "two")), ["2.js", "js"]);
    assert_eq!(names(outside.path()), ["kept"]);
    for age in [Duration::ZERO, MAX_AGE] {
        assets(&state).expire(&in_use, SystemTime::UNIX_EPOCH + age).unwrap();
    }
    assert_eq!(names(outside.path()), ["kept"]);
}

#[test]
fn other_applications_and_written_files_are_not_shared() {
    let state = tempdir().unwrap();
    let wiki =
        Source { application: Some("wiki".parse().unwrap()), ..release(&state, "wiki", &["w.js"]) };
    let sources = [release(&state, "one", &["1.js"]), release(&state, "two", &["2.js"]), wiki];
    fs::write(served_dir(&state, "one").join("written.js"), "").unwrap();
    assets(&state).share(&sources, None).unwrap();
    assert_eq!(names(&served_dir(&state, "two")), ["1.js", "2.js"]);
    assert_eq!(names(&served_dir(&state, "wiki")), ["w.js"]);
}

#[test]
fn unused_assets_expire_by_number_and_age() {
    let state = tempdir().unwrap();
    let current = release(&state, "current", &["app.js"]);
    let in_use = [current.release.clone()].into();
    assets(&state).share(&[current], None).unwrap();
    let mut now = SystemTime::UNIX_EPOCH;
    for id in ["a", "b", "c", "d", "e", "f"] {
        now += Duration::from_secs(1);
        assets(&state)
            .share(&[release(&state, id, &["app.js", &format!("{id}/x.js")])], None)
            .unwrap();
        assets(&state).expire(&in_use, now).unwrap();
    }
    assert_eq!(names(&served_dir(&state, "current")), ["app.js", "b", "c", "d", "e", "f"]);
    assets(&state).expire(&in_use, now + MAX_AGE).unwrap();
    assert_eq!(names(&served_dir(&state, "current")), ["app.js"]);
    assert_eq!(names(&assets(&state).dir), [INDEX, "current"]);
}

#[test]
fn new_mirror_gets_assets_of_a_deleted_release() {
    let state = tempdir().unwrap();
    let sources = [release(&state, "one", &["1.js"]), release(&state, "two", &["2.js"])];
    fs::set_permissions(sources[0].root.join("assets/1.js"), Permissions::from_mode(0o600))
        .unwrap();
    assets(&state).share(&sources, None).unwrap();
    remove_tree(&sources[0].root).unwrap();
    crate::writable::remove_mirrors(state.path(), &"web".parse().unwrap(), &BTreeSet::new())
        .unwrap();
    assets(&state).share(&[release(&state, "two", &["2.js"])], Some(&sources[1].release)).unwrap();
    assert_eq!(served_dir(&state, "two").join("1.js").metadata().unwrap().mode() & 0o777, 0o444);
}
