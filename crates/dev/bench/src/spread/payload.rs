//! The releases that are transferred.

use std::{
    fs::{self, File},
    hash::{DefaultHasher, Hash, Hasher as _},
    io::{self, Read as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

const FILES_PER_FOLDER: usize = 20;
/// About 6 kB.
const LINES_PER_FILE: usize = 200;
const LINE_BYTES: usize = 30;
/// The deciles of the file sizes in npm's own `node_modules`, and a value for the last tenth.
const DEPENDENCY_BYTES: [usize; 10] =
    [300, 700, 1000, 1400, 1900, 3000, 4900, 7800, 14_000, 40_000];
/// One file in a thousand stands for a native library.
const LARGE_FILE_BYTES: usize = 4_000_000;

/// Writes a release that cannot be compressed. Returns the path of its large file.
pub(super) fn random(root: &Path, bytes: usize) -> io::Result<PathBuf> {
    write_program(root)?;
    let path = root.join("data");
    io::copy(&mut File::open("/dev/urandom")?.take(bytes as u64), &mut File::create(&path)?)?;
    Ok(path)
}

/// Writes or replaces text files in a release. Their content depends only on their number and
/// `version`.
pub(super) fn text(
    root: &Path,
    files: impl Iterator<Item = usize>,
    version: usize,
) -> io::Result<()> {
    write_text(root, files, version, |_| LINES_PER_FILE)
}

/// Like [`text`], with file sizes as in an application's dependencies.
pub(super) fn dependencies(
    root: &Path,
    files: impl Iterator<Item = usize>,
    version: usize,
) -> io::Result<()> {
    let bytes = |file: usize| match file % 1000 {
        999 => LARGE_FILE_BYTES,
        _ => DEPENDENCY_BYTES[file % DEPENDENCY_BYTES.len()],
    };
    write_text(root, files, version, |file| bytes(file) / LINE_BYTES)
}

fn write_text(
    root: &Path,
    files: impl Iterator<Item = usize>,
    version: usize,
    lines: impl Fn(usize) -> usize,
) -> io::Result<()> {
    write_program(root)?;
    for file in files {
        // Consecutive numbers as names would make the listing unrealistically easy to compress.
        let folder = root.join(format!("package_{:08x}", hash(file / FILES_PER_FOLDER)));
        fs::create_dir_all(&folder)?;
        let line = |line| format!("value_{line} = lookup({})\n", hash((file, version, line)));
        let content: String = (0..lines(file)).map(line).collect();
        fs::write(folder.join(format!("module_{:08x}.py", hash(file))), content)?;
    }
    Ok(())
}

fn hash(value: impl Hash) -> u32 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish() as u32
}

fn write_program(root: &Path) -> io::Result<()> {
    let serve = root.join("bin/serve");
    fs::create_dir_all(root.join("bin"))?;
    fs::write(&serve, "#!/bin/sh\nexec sleep 100000\n")?;
    fs::set_permissions(serve, fs::Permissions::from_mode(0o755))
}
