use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, chown, symlink},
        net::UnixListener,
    },
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, UNIX_EPOCH},
};

use rustix::process::{getegid, geteuid};
use tar::EntryType;

use super::*;

/// A state directory with the folders `a` and `b` of `web`. Each has the file `mark`.
struct Host {
    state: tempfile::TempDir,
    folders: Vec<Folder>,
}

impl Host {
    fn new(mark: &str) -> Self {
        let state = tempfile::tempdir().unwrap();
        let folders = ["a", "b"].map(|name| {
            let path = state.path().join("data/web").join(name);
            fs::create_dir_all(&path).unwrap();
            fs::write(path.join("mark"), mark).unwrap();
            Folder {
                service: "web".parse().unwrap(),
                name: name.into(),
                entry: path.clone(),
                path,
                uid: geteuid().as_raw(),
                gid: getegid().as_raw(),
                first_id: None,
                sharing_key: (String::new(), name.into(), 0),
                mounts: Vec::new(),
            }
        });
        Self { state, folders: folders.into() }
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.state.path().join("data/web").join(name)
    }

    fn marks(&self) -> [String; 2] {
        ["a/mark", "b/mark"].map(|name| fs::read_to_string(self.path(name)).unwrap())
    }

    fn save(&self) -> Vec<u8> {
        let mut archive = Vec::new();
        pack(&self.folders, "label", &mut archive).unwrap();
        archive.extend(END_MARKER);
        archive
    }

    fn prepare(&self, mut archive: &[u8]) -> io::Result<Restore> {
        let mut restore = Restore::begin(self.state.path(), &self.folders)?;
        restore.unpack(&mut archive)?;
        restore.flush()?;
        Ok(restore)
    }

    fn restore(&self, archive: &[u8]) -> Vec<PathBuf> {
        self.prepare(archive).unwrap().commit(|| Ok(())).unwrap()
    }

    fn assert_refuses(&self, archive: &[u8], cause: &str) {
        let error = self.prepare(archive).err().expect(cause).to_string();
        assert!(error.contains(cause), "{error}");
        self.assert_untouched();
    }

    fn assert_untouched(&self) {
        assert_eq!(self.marks(), ["old", "old"]);
        assert_eq!(fs::read_dir(self.path("")).unwrap().count(), 2);
        assert_eq!(fs::read_dir(self.state.path().join("restores")).unwrap().count(), 0);
    }
}

fn unusual_files() -> Host {
    let host = Host::new("new");
    let long = host.path("a").join(OsStr::from_bytes(&[0xff; 200]));
    fs::create_dir(&long).unwrap();
    fs::write(long.join("first"), "linked").unwrap();
    fs::hard_link(long.join("first"), long.join("second")).unwrap();
    File::open(&long).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(1234)).unwrap();
    symlink("/missing//./x/", host.path("a/absolute")).unwrap();
    symlink("../".repeat(60), host.path("a/up")).unwrap();
    let sparse = File::create(host.path("a/sparse")).unwrap();
    sparse.set_len(40 << 20).unwrap();
    for index in 1..30 {
        sparse.write_all_at(b"data", index << 20).unwrap();
    }
    host
}

fn archive_of(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (kind, name, target) in entries {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_link_name_literal(target).unwrap();
        header.set_entry_type(*kind);
        header.set_mode(0o6777);
        header.set_size(0);
        header.set_cksum();
        builder.append(&header, io::empty()).unwrap();
    }
    builder.into_inner().unwrap()
}

#[test]
fn restore_reproduces_a_save_and_keeps_old_folders() {
    let source = unusual_files();
    UnixListener::bind(source.path("a/socket")).unwrap();
    let target = Host::new("old");
    let archive = source.save();

    let kept = target.restore(&archive);
    assert!(archive.len() < 4 << 20 && target.save() == archive);
    assert!(
        fs::read(target.path("a/sparse")).unwrap() == fs::read(source.path("a/sparse")).unwrap()
    );
    assert_eq!(target.path("a/absolute").read_link().unwrap().as_os_str(), "/missing//./x/");
    assert_eq!(fs::read_to_string(kept[1].join("mark")).unwrap(), "old");
}

#[test]
#[ignore = "needs GNU tar"]
fn gnu_tar_can_repack_an_archive() {
    let archive = unusual_files().save();
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("saved"), &archive).unwrap();
    let repack = |options: &str| {
        let script = format!("rm -rf x && mkdir x && tar -C x -xpf saved && tar -C x -c {options}");
        let output = Command::new("sh").args(["-c", &script]).current_dir(&dir).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    };

    let target = Host::new("old");
    target.assert_refuses(&repack("--format=pax --sparse ."), "--format=gnu");
    target.assert_refuses(&repack("--gzip ."), "compressed");
    target.restore(&repack("--format=gnu --sparse ."));
    assert!(target.save() == archive);

    let target = Host::new("old");
    target.restore(&repack("--format=pax --exclude sparse web web/a/mark"));
    assert_eq!(target.marks(), ["new", "new"]);
}

#[test]
fn truncated_or_zeroed_archive_is_refused() {
    let mut archive = Host::new("new").save();
    let target = Host::new("old");
    for length in (0..archive.len()).step_by(256) {
        target.assert_refuses(&archive[..length], "truncated");
    }
    archive[512..1536].fill(0);
    target.assert_refuses(&archive, "damaged");
}

#[test]
fn archive_with_damaged_contents_is_refused() {
    let archive = Host::new("new").save();
    let target = Host::new("old");
    let contents = archive.windows(4).rposition(|it| it == b"new\0").unwrap();

    let mut changed = archive.clone();
    changed[contents] = b'N';
    target.assert_refuses(&changed, "checksum");

    // A copy that was interrupted can have its full length.
    for start in (1024..=contents).step_by(512) {
        let mut zeroed = archive.clone();
        zeroed[start..].fill(0);
        target.assert_refuses(&zeroed, "checksum");
    }
}

#[test]
fn entries_outside_the_folders_are_refused() {
    use EntryType::{Link, Regular, Symlink};
    let host = Host::new("old");
    let outside = host.path("b").display().to_string();
    let mark = format!("{outside}/mark");
    let link = (Symlink, "web/a/link", &*outside);
    for (entries, cause) in [
        (&[(Regular, "web/a/../../b/mark", "")][..], "outside"),
        (&[(Regular, &*mark, "")], "outside"),
        (&[link, (Regular, "web/a/link/mark", "")], "outside"),
        (&[link, (Link, "web/a/x", "web/a/link/mark")], "outside"),
        (&[(Link, "web/a/x", &*mark)], "outside"),
        (&[(Link, "web/a/x", "web/b/mark")], "outside"),
        (&[(Symlink, "web/a", &*outside)], "must be a folder"),
        (&[(Regular, "home/ann/x", "")], "expected web/a, web/b"),
        (&[(Regular, "web/a/x", ""), (Regular, "blog/a/x", "")], "two folders"),
        (&[], "no folders"),
    ] {
        host.assert_refuses(&archive_of(entries), cause);
    }
}

#[test]
fn restore_grants_no_privileges() {
    let host = Host::new("old");
    let mode = |name| host.path(name).metadata().unwrap().mode() & 0o7777;
    let mark = host.path("b/mark").display().to_string();
    let before = mode("b/mark");
    host.restore(&archive_of(&[
        (EntryType::Directory, "web/a", ""),
        (EntryType::Char, "web/a/device", ""),
        (EntryType::Symlink, "web/a/x", &mark),
        (EntryType::Link, "web/a/y", "web/a/x"),
        (EntryType::Regular, "web/a/x", ""),
    ]));
    assert_eq!([mode("a/x"), mode("a") & 0o4002, mode("b/mark")], [0o777, 0, before]);
    assert_eq!(fs::read_to_string(mark).unwrap(), "old");
    assert!(!host.path("a/device").exists());
}

#[test]
fn live_save_survives_changes_and_follows_no_link() {
    struct Changing<'a>(&'a Host, Vec<u8>);
    impl Write for Changing<'_> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if bytes.starts_with(b"web/a/dir/\0") {
                fs::remove_dir(self.0.path("a/dir"))?;
                symlink("../b", self.0.path("a/dir"))?;
                fs::remove_file(self.0.path("a/mark"))?;
            } else if bytes.starts_with(b"web/b/mark") {
                fs::write(self.0.path("b/mark"), "n")?;
            }
            self.1.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let source = Host::new("new");
    fs::create_dir(source.path("a/dir")).unwrap();
    let mut output = Changing(&source, Vec::new());
    pack(&source.folders, "label", &mut output).unwrap();
    output.1.extend(END_MARKER);

    let target = Host::new("old");
    target.restore(&output.1);
    assert!(!target.path("a/dir/mark").exists());
    assert_eq!(fs::read(target.path("b/mark")).unwrap(), b"n\0\0");
}

#[test]
fn interrupted_restore_swaps_all_folders_or_none() {
    let archive = Host::new("new").save();
    let host = Host::new("old");
    let finish = || finish_swaps(host.state.path(), &host.folders[0].service);
    std::mem::forget(host.prepare(&archive).unwrap());
    finish().unwrap();
    drop(Restore::interrupted(host.state.path()));
    host.prepare(&archive).unwrap().commit(|| Err(io::Error::other("started"))).unwrap_err();
    host.assert_untouched();

    let restore = host.prepare(&archive).unwrap();
    restore.commit(|| fs::rename(host.path("b"), host.path("away"))).unwrap_err();
    drop(Restore::interrupted(host.state.path()));
    finish().unwrap_err();
    fs::rename(host.path("away"), host.path("b")).unwrap();
    finish().unwrap();
    assert_eq!(host.marks(), ["new", "new"]);
}

#[test]
fn link_that_the_service_can_redirect_is_refused() {
    let host = Host::new("old");
    symlink("a/inner", host.path("link")).unwrap();
    let folder =
        Folder { entry: host.path("link"), uid: 61001, gid: 61001, ..host.folders[1].clone() };
    folder.check_replaceable().unwrap();

    fs::set_permissions(host.path("a"), Permissions::from_mode(0o777)).unwrap();
    folder.check_replaceable().unwrap_err();
    pack(&[folder], "label", &mut io::sink()).unwrap_err();
}

#[test]
#[ignore = "needs root"]
fn files_get_the_ids_of_the_new_host() {
    if !geteuid().is_root() {
        return println!("skipped: it needs root");
    }
    let mut source = Host::new("new");
    source.folders[0].first_id = Some(0x7800_0000);
    chown(source.path("a/mark"), Some(0x7800_0021), Some(0x7800_0022)).unwrap();
    fs::set_permissions(source.path("a/mark"), Permissions::from_mode(0o000)).unwrap();
    let mut target = Host::new("old");
    target.folders[0].first_id = Some(0x7805_0000);
    target.folders[1].uid = 61001;

    target.restore(&source.save());
    let file = target.path("a/mark").metadata().unwrap();
    assert_eq!([file.uid(), file.gid(), file.mode() & 0o777], [0x7805_0021, 0x7805_0022, 0]);
    assert_eq!(target.path("b/mark").metadata().unwrap().uid(), 61001);
}

/// Runs a script in a new folder, and returns its output.
fn archive_from(script: &str) -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new("sh").args(["-ec", script]).current_dir(&dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

#[test]
fn top_folder_may_be_the_persistent_one() {
    for script in [
        "tar -c a",
        "mkdir a/a a/b; ln a/mark a/b/link; touch ._a .DS_Store; tar -c .",
        "mkdir web; mv a web; touch ._web web/.DS_Store web/._a; tar -c ._web web",
        "mv a x; mkdir b; mv x b/a; tar -c b/a",
    ] {
        let host = Host::new("old");
        host.restore(&archive_from(&format!("mkdir a; printf new > a/mark; {script}")));
        assert_eq!(host.marks(), ["new", "old"], "{script}");
    }
}

#[test]
fn printed_command_repacks_a_volume() {
    let host = Host::new("old");
    let volume = "printf new > mark; tar -cf FILE ./mark";
    let refusal =
        host.prepare(&archive_from(&format!("{volume}; cat FILE"))).err().unwrap().to_string();
    let command = refusal.split('`').nth(1).unwrap();
    host.restore(&archive_from(&format!("{volume}; {command}; cat repacked.tar")));
    assert_eq!(host.marks(), ["new", "old"]);
}

#[test]
fn name_with_a_line_break_is_never_cut() {
    let host = Host::new("old");
    let name = format!("a/{}\nend", "x".repeat(120));
    let archive =
        |format| archive_from(&format!("mkdir a; touch '{name}'; tar -c --format={format} a"));
    assert!(host.prepare(&archive("pax")).is_err_and(|it| it.to_string().contains("line break")));
    host.restore(&archive("gnu"));
    assert!(host.path(&name).exists());
}

#[test]
fn save_names_links_that_lead_out_of_their_folder() {
    let host = Host::new("new");
    fs::create_dir(host.path("a/dir")).unwrap();
    for (target, link) in [
        (Path::new("/mnt/big"), "a/absolute"),
        (Path::new("../../mark"), "a/dir/above"),
        (Path::new("../mark"), "a/dir/relative"),
        (&host.path("a/mark"), "a/own"),
    ] {
        symlink(target, host.path(link)).unwrap();
    }

    let omissions = pack(&host.folders, "label", &mut io::sink()).unwrap();
    let expected = ["web/a/absolute -> /mnt/big", "web/a/dir/above -> ../../mark"];
    assert_eq!(omissions.outside_links, expected);
}

#[test]
fn local_copy_is_private_and_shrinks_while_it_is_sent() {
    let host = Host::new("mark");
    fs::write(host.path("b/large"), vec![7; copy::FREE_STEP_BYTES as usize + (1 << 20)]).unwrap();
    let expected = host.save();

    let mut copy = LocalCopy::create(&host.folders).unwrap();
    pack(&host.folders, "label", &mut copy).unwrap();
    copy.write_all(&END_MARKER).unwrap();
    let file = copy.file.try_clone().unwrap();
    let before = file.metadata().unwrap();
    assert_eq!((before.nlink(), before.mode() & 0o777), (0, 0o600));

    let mut sent = Vec::new();
    copy.send(64 << 10, &mut sent).unwrap();
    assert!(sent == expected, "the copy should equal a direct archive");
    assert!(file.metadata().unwrap().blocks() < before.blocks() / 2);
}
