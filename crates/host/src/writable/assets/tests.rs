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
        path: folder.clone(),
        target: Some(folder.clone()),
        folder,
    }
}

fn idle_start(release: &str) -> Start {
    Start { release: release.parse().unwrap(), is_idle: true }
}

fn usage(in_use: &[&str], withheld: &[&str], now: SystemTime) -> Usage {
    let ids = |names: &[&str]| names.iter().map(|name| name.parse().unwrap()).collect();
    Usage { in_use: ids(in_use), withheld: ids(withheld), now }
}

/// Restarts the only release in use.
fn restart(state: &TempDir, release: &str, now: SystemTime) -> Shared {
    assets(state)
        .share(&[], Some(&usage(&[release], &[], now)), Some(&idle_start(release)))
        .unwrap()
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
    assets(&state).share(&sources, None, None).unwrap();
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
    assets(&state).share(&[one, two, linked, absolute], None, None).unwrap();
    assert_eq!(names(&served_dir(&state, "two")), ["2.js", "js"]);
    assert_eq!(names(outside.path()), ["kept"]);
    for age in [Duration::ZERO, MAX_AGE] {
        restart(&state, "two", SystemTime::UNIX_EPOCH + age);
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
    assets(&state).share(&sources, None, None).unwrap();
    assert_eq!(names(&served_dir(&state, "two")), ["1.js", "2.js"]);
    assert_eq!(names(&served_dir(&state, "wiki")), ["w.js"]);
}

#[test]
fn unused_assets_expire_by_number_and_age() {
    let state = tempdir().unwrap();
    let current = release(&state, "current", &["app.js"]);
    assets(&state).share(&[current], None, None).unwrap();
    let mut now = SystemTime::UNIX_EPOCH;
    for id in ["a", "b", "c", "d", "e", "f"] {
        now += Duration::from_secs(1);
        assets(&state)
            .share(&[release(&state, id, &["app.js", &format!("{id}/x.js")])], None, None)
            .unwrap();
        remove_tree(&served_dir(&state, id)).unwrap();
        restart(&state, "current", now);
    }
    assert_eq!(names(&served_dir(&state, "current")), ["app.js", "b", "c", "d", "e", "f"]);

    let later = usage(&["current"], &[], now + MAX_AGE);
    let beside = Start { is_idle: false, ..idle_start("current") };
    for start in [None, Some(&beside)] {
        assets(&state).share(&[], Some(&later), start).unwrap();
        assert_eq!(names(&served_dir(&state, "current")).len(), 6, "a process is running");
    }
    restart(&state, "current", later.now);
    assets(&state).share(&[], Some(&later), None).unwrap();
    assert_eq!(names(&served_dir(&state, "current")), ["app.js"]);
    assert_eq!(names(&assets(&state).dir), [INDEX, "current"]);
}

#[test]
fn new_mirror_gets_assets_of_a_deleted_release() {
    let state = tempdir().unwrap();
    let sources = [release(&state, "one", &["1.js"]), release(&state, "two", &["2.js"])];
    fs::set_permissions(sources[0].root.join("assets/1.js"), Permissions::from_mode(0o600))
        .unwrap();
    assets(&state).share(&sources, None, None).unwrap();
    remove_tree(&sources[0].root).unwrap();
    crate::writable::remove_mirrors(state.path(), &"web".parse().unwrap(), &BTreeSet::new())
        .unwrap();
    assets(&state)
        .share(&[release(&state, "two", &["2.js"])], None, Some(&idle_start("two")))
        .unwrap();
    assert_eq!(served_dir(&state, "two").join("1.js").metadata().unwrap().mode() & 0o777, 0o444);
}

#[test]
fn file_keeps_its_path_except_for_the_version() {
    let entry = |path: &str| IndexEntry { path: Some(path.into()), ..IndexEntry::default() };
    for (from, file, to, expected) in [
        ("dist", "server/a.js", "dist/client", None),
        ("dist", "client/a.js", "dist/client", Some("a.js")),
        ("dist", "client/manifest.json", "dist/client", None),
        ("dist/client", "a.js", "dist", Some("client/a.js")),
        ("dist/server", "a.js", "dist/client", None),
        ("lib/shop-1.2.0/static", "a.js", "lib/shop-1.10.0-rc.1/static", Some("a.js")),
        ("lib/admin-1.2.0/static", "a.js", "lib/shop-1.2.0/static", None),
        ("sites/1", "a.js", "sites/2", None),
        ("shop-1.2-server", "a.js", "shop-1.2-client", None),
    ] {
        assert_eq!(
            entry(to).place(&entry(from), file.as_ref()),
            expected.map(PathBuf::from),
            "{from} to {to}"
        );
    }
}

#[test]
fn withheld_assets_stay_private_when_the_fleet_forgets_them() {
    let state = tempdir().unwrap();
    let now = SystemTime::UNIX_EPOCH;
    let sources = [release(&state, "one", &["1.js"]), release(&state, "two", &["2.js"])];
    assets(&state).share(&sources, Some(&usage(&["one", "two"], &["two"], now)), None).unwrap();
    assets(&state).share(&sources, None, Some(&idle_start("one"))).unwrap();
    assert!(restart(&state, "one", now).lingering.is_empty());
    assert_eq!(names(&served_dir(&state, "one")), ["1.js"]);

    assets(&state).share(&sources, Some(&usage(&["one", "two"], &[], now)), None).unwrap();
    assert_eq!(names(&served_dir(&state, "one")), ["1.js", "2.js"]);
}

#[test]
fn restart_removes_files_that_an_older_agent_misplaced() {
    let state = tempdir().unwrap();
    let sources = [release(&state, "one", &["server.js"]), release(&state, "two", &["2.js"])];
    assets(&state).share(&sources, None, None).unwrap();
    let index = serde_json::json!({
        "one": { "target": "dist", "linked": ["two"] },
        "two": { "target": "assets", "linked": ["one"] },
    });
    fs::write(assets(&state).dir.join(INDEX), index.to_string()).unwrap();
    restart(&state, "two", SystemTime::UNIX_EPOCH);
    assert_eq!(names(&served_dir(&state, "two")), ["2.js"]);
}
