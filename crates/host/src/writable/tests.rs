use std::sync::Arc;

use model::definition::{self as record, ServiceDefinition};

use super::*;

struct Fixture {
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap() }
    }

    /// Writes a release with `files`, whose services `web` and `worker` have the same folders.
    fn release(&self, id: &str, files: &[&str], writable: &str, persistent: &str) -> Release {
        for file in files {
            let path = self.root(id).join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, id).unwrap();
        }
        let service = |name: &str| ServiceDefinition {
            name: name.parse().unwrap(),
            line: 1,
            keys: [("writable".into(), writable.into()), ("persistent".into(), persistent.into())]
                .into(),
            soak: Default::default(),
        };
        let definition = record::Definition {
            services: ["web", "worker"].map(service).into(),
            ..Default::default()
        };
        Release {
            id: id.parse().unwrap(),
            source: String::new(),
            migrates: false,
            schema: None,
            definition: Some(Arc::new(definition)),
            secrets: None,
        }
    }

    fn root(&self, id: &str) -> PathBuf {
        self.dir.path().join("releases").join(id)
    }

    fn mirror(&self, service: &str, release: &Release) -> io::Result<PathBuf> {
        let service = &service.parse().unwrap();
        let definition = Definition::of(release, service, &BTreeSet::new()).unwrap();
        let folders = Folders { state: self.dir.path(), service, account: None, image: None };
        folders.mirror(release, &self.root(release.id.as_str()), &definition)
    }
}

#[test]
fn writable_folders_reset_and_persistent_ones_survive() {
    let fixture = Fixture::new();
    let files = ["app.rb", "storage/logs/old.log", "storage/app/public/.keep"];
    let [one, two] = ["one", "two"]
        .map(|id| fixture.release(id, &files, "['storage', 'tmp/pids']", "['storage/app']"));
    let first = fixture.mirror("web", &one).unwrap();
    assert!(!first.join("storage/logs/old.log").exists());
    for file in ["storage/logs/new.log", "storage/app/public/photo", "tmp/pids/pid"] {
        fs::write(first.join(file), "").unwrap();
    }
    assert!(
        fixture.mirror("web", &one).unwrap().join("storage/logs/new.log").exists(),
        "a restart keeps it"
    );
    for service in ["web", "worker"] {
        let second = fixture.mirror(service, &two).unwrap();
        assert_eq!(fs::read_to_string(second.join("app.rb")).unwrap(), "two");
        assert!(
            second.join("storage/app/public/photo").exists()
                && !second.join("storage/logs/new.log").exists()
        );
    }
    remove_mirrors(fixture.dir.path(), &"web".parse().unwrap(), &[two.id.clone()].into()).unwrap();
    assert!(
        !first.exists()
            && fixture.mirror("web", &two).unwrap().join("storage/app/public/photo").exists()
    );
    assert!(
        !fixture.root("one").join("tmp").exists()
            && fixture.root("one").join("storage/logs/old.log").exists()
    );
}

#[test]
fn mirror_picks_up_repaired_file() {
    let fixture = Fixture::new();
    let release = fixture.release("one", &["app.rb"], "['tmp']", "[]");
    fixture.mirror("web", &release).unwrap();
    fs::remove_file(fixture.root("one").join("app.rb")).unwrap();
    fs::write(fixture.root("one").join("app.rb"), "repaired").unwrap();
    assert_eq!(
        fs::read_to_string(fixture.mirror("web", &release).unwrap().join("app.rb")).unwrap(),
        "repaired"
    );
}

#[test]
fn folders_are_not_created_through_symlinks() {
    let fixture = Fixture::new();
    let release = fixture.release("one", &["app.rb"], "['public/cache']", "[]");
    let outside = fixture.dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    symlink(&outside, fixture.root("one").join("public")).unwrap();
    fixture.mirror("web", &release).unwrap_err();
    assert_eq!(fs::read_dir(outside).unwrap().count(), 0);
}

#[test]
fn a_persistent_folder_at_another_depth_is_refused() {
    let fixture = Fixture::new();
    fixture.mirror("web", &fixture.release("one", &["app.rb"], "[]", "['storage/app']")).unwrap();
    for folders in ["['storage']", "['storage/app/public']"] {
        let error =
            fixture.mirror("web", &fixture.release("two", &["app.rb"], "[]", folders)).unwrap_err();
        assert!(error.to_string().contains("would hide the data"), "{error}");
    }
}

#[test]
fn folders_are_not_copied_through_a_link_out_of_the_release() {
    let fixture = Fixture::new();
    let release = fixture.release("one", &["app.rb", "../outside/private/file"], "['tmp']", "[]");
    symlink(fixture.root("outside"), fixture.root("one").join("tmp")).unwrap();
    assert!(!fixture.mirror("web", &release).unwrap().join("tmp/private").exists());
}

#[test]
fn a_changed_link_is_restored() {
    let fixture = Fixture::new();
    let release = fixture.release("one", &["app.rb"], "['tmp']", "[]");
    symlink("app.rb", fixture.root("one").join("main.rb")).unwrap();
    let link = fixture.mirror("web", &release).unwrap().join("main.rb");
    fs::remove_file(&link).unwrap();
    symlink("elsewhere", &link).unwrap();
    fixture.mirror("web", &release).unwrap();
    assert_eq!(fs::read_link(link).unwrap(), Path::new("app.rb"));
}

#[test]
fn a_folder_that_became_writable_outlives_its_release() {
    let fixture = Fixture::new();
    let web = "web".parse().unwrap();
    let first = fixture
        .mirror("web", &fixture.release("one", &["app.rb"], "[]", "['storage/app']"))
        .unwrap();
    fs::write(first.join("storage/app/old"), "").unwrap();
    let second = fixture
        .mirror("web", &fixture.release("two", &["app.rb"], "['storage', 'tmp']", "[]"))
        .unwrap();
    let files = ["storage/new", "tmp/cache"].map(|file| {
        fs::write(second.join(file), "").unwrap();
        second.join(file).canonicalize().unwrap()
    });
    remove_mirrors(fixture.dir.path(), &web, &BTreeSet::new()).unwrap();
    assert_eq!(files.map(|file| file.exists()), [true, false]);
    assert_eq!(Data::of(fixture.dir.path(), &web).unused(&[]).len(), 1);
}

#[test]
fn data_of_an_image_is_adopted_but_never_merged() {
    let fixture = Fixture::new();
    let release = fixture.release("one", &["app.rb"], "[]", "['storage']");
    let data = Data::of(fixture.dir.path(), &"web".parse().unwrap());
    let [app, rails] = ["/app/storage", "/rails/storage"].map(PathBuf::from);
    for name in [&app, &rails] {
        fs::create_dir_all(data.path_of(name)).unwrap();
        fs::write(data.path_of(name).join("photo"), "").unwrap();
    }
    let error = fixture.mirror("web", &release).unwrap_err().to_string();
    assert!(error.contains("+app+storage or ") && error.contains("+rails+storage"), "{error}");

    fs::remove_file(data.path_of(&rails).join("photo")).unwrap();
    assert!(fixture.mirror("web", &release).unwrap().join("storage/photo").exists());
    let storage = ["storage".into()];
    assert!(data.dropped(&[app], &storage).is_empty());
    assert_eq!(
        data.dropped(&storage, std::slice::from_ref(&rails))[0].successor,
        Some(data.path_of(&rails))
    );
}

#[test]
fn folder_that_is_widened_or_narrowed_has_no_successor() {
    let dir = tempfile::tempdir().unwrap();
    let data = Data::of(dir.path(), &"web".parse().unwrap());
    let before = [PathBuf::from("/srv/pg/data")];
    fs::create_dir_all(data.path_of(&before[0])).unwrap();
    fs::write(data.path_of(&before[0]).join("rows"), "").unwrap();

    for (after, is_renamed) in [("/srv/pg", false), ("/srv/pg/data/data", false), ("/db", true)] {
        let dropped = data.dropped(&before, &[after.into()]);
        assert_eq!(dropped[0].successor.is_some(), is_renamed, "{after}");
    }
}

#[test]
fn files_written_after_a_rollback_to_a_writable_folder_are_kept() {
    let fixture = Fixture::new();
    let web = "web".parse().unwrap();
    let first =
        fixture.mirror("web", &fixture.release("one", &["app.rb"], "['storage']", "[]")).unwrap();
    fixture.mirror("web", &fixture.release("two", &["app.rb"], "[]", "['storage']")).unwrap();
    fs::write(first.join("storage/photo"), "").unwrap();
    remove_mirrors(fixture.dir.path(), &web, &BTreeSet::new()).unwrap();
    let kept = Data::of(fixture.dir.path(), &web).retained_dir().unwrap();
    assert!(kept.join("one/mirror/storage/photo").exists());
    assert!(!kept.join("two").exists());
}

#[test]
fn a_database_in_a_writable_folder_outlives_its_release() {
    let fixture = Fixture::new();
    let web = "web".parse().unwrap();
    let release = fixture.release("one", &["seeds/cities.db"], "['data', 'tmp', 'log']", "[]");
    let shipped = fixture.root("one").join("seeds/cities.db");
    fs::set_permissions(shipped, Permissions::from_mode(0o444)).unwrap();
    for rows in ["first rows", "second rows"] {
        let mirror = fixture.mirror("web", &release).unwrap();
        for file in ["data/shop.db", "data/shop.db-wal", "tmp/pages.db", "log/today"] {
            fs::write(mirror.join(file), rows).unwrap();
        }
        remove_mirrors(fixture.dir.path(), &web, &BTreeSet::new()).unwrap();
        assert!(!mirror.exists());
    }

    let kept = Data::of(fixture.dir.path(), &web).retained_dir().unwrap().join("one");
    for (folder, rows) in [("databases-1", "first rows"), ("databases-2", "second rows")] {
        let folder = kept.join(folder);
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 1, "only data is kept");
        assert_eq!(fs::read_to_string(folder.join("data/shop.db-wal")).unwrap(), rows);
        assert_eq!(folder.metadata().unwrap().mode() & 0o777, 0o700);
    }
}

#[test]
#[ignore = "needs root"]
fn a_database_in_a_writable_folder_outlives_a_change_of_user() {
    if !rustix::process::geteuid().is_root() {
        return println!("skipped: it needs root");
    }
    let fixture = Fixture::new();
    let service = &"web".parse().unwrap();
    let release = fixture.release("one", &["var/settings"], "['var/db', 'log']", "[]");
    let mirror = fixture.mirror("web", &release).unwrap();
    for file in ["var/db/shop.db", "log/today"] {
        fs::write(mirror.join(file), "rows").unwrap();
    }

    let account = Some(&Account { user: "shop".into(), uid: 61001, gid: 61001 });
    let definition = Definition::of(&release, service, &BTreeSet::new()).unwrap();
    let folders = Folders { state: fixture.dir.path(), service, account, image: None };
    folders.mirror(&release, &fixture.root("one"), &definition).unwrap();

    assert_eq!(mirror.join("var/db").metadata().unwrap().uid(), 61001);
    assert!(mirror.join("var/settings").exists());
    let kept = Data::of(fixture.dir.path(), service).retained_dir().expect("nothing is kept");
    let kept = kept.join("one/databases-1");
    assert_eq!(fs::read_to_string(kept.join("var+db/shop.db")).unwrap(), "rows");
    assert_eq!(fs::read_dir(&kept).unwrap().count(), 1, "only data is kept");

    // A file in the way makes the move fail, as another disk does.
    fs::write(mirror.join("var/db/shop.db"), "later rows").unwrap();
    remove_tree(kept.parent().unwrap()).unwrap();
    fs::write(kept.parent().unwrap(), "").unwrap();
    let account = Some(&Account { user: "store".into(), uid: 61002, gid: 61002 });
    Folders { account, ..folders }.mirror(&release, &fixture.root("one"), &definition).unwrap();
    assert_eq!(mirror.join("var/db").metadata().unwrap().uid(), 61002);
    let found = crate::checks::databases::find(&mirror, &[PathBuf::new()], usize::MAX);
    assert_eq!(fs::read_to_string(mirror.join(&found[0])).unwrap(), "later rows");
}

#[test]
fn a_rollback_moves_a_writable_folder_out_of_its_mirror() {
    let fixture = Fixture::new();
    let one = fixture.release("one", &["app.rb"], "['storage']", "[]");
    fs::write(fixture.mirror("web", &one).unwrap().join("storage/before"), "").unwrap();
    fixture.mirror("web", &fixture.release("two", &["app.rb"], "[]", "['storage']")).unwrap();
    let storage = fixture.mirror("web", &one).unwrap().join("storage");
    fs::write(storage.join("after"), "").unwrap();
    let stored = storage.canonicalize().unwrap();
    // This is what `hosts uninstall` does.
    remove_tree(&fixture.dir.path().join(MIRRORS)).unwrap();
    assert!(stored.join("before").exists() && stored.join("after").exists());
}

#[test]
fn service_does_not_start_without_its_linked_disk() {
    let fixture = Fixture::new();
    let release = fixture.release("one", &["app.rb"], "[]", "['storage']");
    let disk = fixture.dir.path().join("disk");
    let data = fixture.dir.path().join("data/web");
    fs::create_dir_all(&data).unwrap();
    symlink(&disk, data.join("storage")).unwrap();

    let error = fixture.mirror("web", &release).unwrap_err();
    assert!(error.to_string().contains("mount its disk"), "{error}");
    fs::create_dir(disk).unwrap();
    fixture.mirror("web", &release).unwrap();
}
