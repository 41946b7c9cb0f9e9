//! Finds files from macOS in a release: Mach-O programs and libraries, which Linux cannot load, and
//! Finder's metadata.

use std::{
    collections::BTreeSet,
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use super::{Entries, join_paths};
use crate::failure::Failure;

const LIBRARY_EXTENSIONS: [&str; 4] = ["node", "so", "dylib", "bundle"];
/// The words by which the paths of one library's builds for different platforms differ.
const PLATFORM_WORDS: &str = "aarch amd apple arm darwin glibc gnu linux linuxmusl mac macos macosx musl osx universal unknown x";
/// Node's file watcher, which has no Linux build and is loaded only on macOS.
const MACOS_ONLY_LIBRARY: &str = "fsevents.node";
/// Java's class files share the magic number of a fat file. Their version, which follows it, is at
/// least 45.
const MAX_FAT_ARCHITECTURES: u8 = 44;

#[derive(Debug, PartialEq, Eq)]
enum Format {
    MachO,
    Elf,
}

fn format_of(file: &Path) -> Option<Format> {
    // Opening a pipe would block.
    if !file.is_file() {
        return None;
    }
    let mut head = [0; 8];
    File::open(file).ok()?.read_exact(&mut head).ok()?;
    match head {
        [0xce | 0xcf, 0xfa, 0xed, 0xfe, ..]
        | [0xfe, 0xed, 0xfa, 0xce | 0xcf, ..]
        | [0xca, 0xfe, 0xba, 0xbe | 0xbf, 0, 0, 0, 1..=MAX_FAT_ARCHITECTURES] => {
            Some(Format::MachO)
        }
        [0x7f, b'E', b'L', b'F', ..] => Some(Format::Elf),
        _ => None,
    }
}

/// Refuses a single executable for macOS. `action` begins the message, as in "push ./server".
pub(crate) fn check_executable(action: &str, file: &Path) -> Result<(), Failure> {
    match format_of(file) {
        Some(Format::MachO) => Err(refusal(action, "it")),
        _ => Ok(()),
    }
}

/// Refuses a store path with a command for macOS. Its commands may be links to other store paths.
pub(crate) fn check_store_path(action: &str, root: &Path) -> Result<(), Failure> {
    let Some(store) = root.parent().and_then(|store| store.canonicalize().ok()) else {
        return Ok(());
    };
    check_commands(action, root, Some(&store), |file| file.starts_with(&store)).map_err(|failure| {
        let next = "build it for the hosts, such as `nix build .#packages.x86_64-linux.default` with a Linux builder";
        Failure { next: Some(next.into()), ..failure }
    })
}

/// Refuses a release with a command for macOS. `is_shipped` says whether the hosts get a file: a
/// link to `/bin/sh` leads to a Mach-O file on a Mac, but not on a host.
pub(super) fn check_commands(
    action: &str,
    root: &Path,
    nix_store: Option<&Path>,
    is_shipped: impl Fn(&Path) -> bool,
) -> Result<(), Failure> {
    let is_for_macos = |program: &&Path| {
        root.join(program).canonicalize().is_ok_and(|file| {
            is_shipped(&file)
                && manifest::is_executable(&file)
                && format_of(&file) == Some(Format::MachO)
        })
    };
    let programs = programs(root, nix_store);
    let found = programs.iter().map(PathBuf::as_path).find(is_for_macos);
    join_paths(found).map_or(Ok(()), |program| Err(refusal(action, &program)))
}

/// The relative paths of the programs that hosts run. An invalid manifest is reported elsewhere.
fn programs(root: &Path, nix_store: Option<&Path>) -> Vec<PathBuf> {
    let manifest = manifest::read(root, nix_store).unwrap_or_default();
    let application = manifest.application().ok().flatten();
    let program = |command: Option<&Vec<String>>, default: &str| {
        PathBuf::from(command.and_then(|words| words.first()).map_or(default, String::as_str))
    };
    let mut programs = match application {
        Some(it) => it
            .services
            .iter()
            .map(|service| program(service.command.as_ref(), "bin/serve"))
            .collect(),
        None => vec!["bin/serve".into(), "bin/apply".into()],
    };
    programs.push(program(application.and_then(|it| it.tasks.migrate.as_ref()), "bin/migrate"));
    if manifest.schema.is_some() {
        programs
            .push(program(application.and_then(|it| it.tasks.contract.as_ref()), "bin/contract"));
    }
    programs.retain(|program| program.is_relative());
    programs
}

fn refusal(action: &str, program: &str) -> Failure {
    let text = format!("{action}: {program} was built for macOS (Mach-O), but the hosts run Linux");
    let next = "build it for Linux and the hosts' processor: with a cross compiler (Go: `GOOS=linux GOARCH=amd64 go build`), \
         in a container, or in CI";
    Failure::rejected(text, next)
}

/// Describes the libraries for macOS that have no build for Linux beside them. The application may
/// never load them.
pub(super) fn libraries_warning(root: &Path, entries: &Entries) -> Option<String> {
    let mut for_macos = Vec::new();
    let mut for_linux = BTreeSet::new();
    for (path, _) in
        entries.iter().filter(|(path, metadata)| metadata.is_file() && is_library(path))
    {
        match format_of(&root.join(path)) {
            Some(Format::MachO) if !path.ends_with(MACOS_ONLY_LIBRARY) => {
                for_macos.push(path.as_path());
            }
            Some(Format::Elf) => {
                for_linux.insert(without_platform(path));
            }
            _ => (),
        }
    }
    let paths = join_paths(
        for_macos.into_iter().filter(|path| !for_linux.contains(&without_platform(path))),
    )?;
    Some(format!(
        "these libraries were built for macOS, so the hosts cannot load them: {paths}. If the application needs them, \
         install its dependencies for Linux, such as in a container or in CI"
    ))
}

/// Also accepts a version after the extension, as in `libvips.so.42`.
fn is_library(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let name = name.trim_end_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
    name.rsplit_once('.').is_some_and(|(_, extension)| LIBRARY_EXTENSIONS.contains(&extension))
}

/// The words of a path that are the same for every platform. Numbers are dropped, as in `x86_64`
/// and `darwin-23`.
fn without_platform(path: &Path) -> Vec<String> {
    let is_kept = |word: &&str| {
        !word.is_empty()
            && !LIBRARY_EXTENSIONS.contains(word)
            && !PLATFORM_WORDS.split(' ').any(|platform| platform == *word)
    };
    let path = path.to_string_lossy().to_lowercase();
    path.split(|letter: char| !letter.is_alphabetic()).filter(is_kept).map(str::to_owned).collect()
}

/// Whether the file is macOS metadata. The `tar` of macOS stores the attributes of `NAME` as
/// `._NAME`, which an application may then mistake for a migration or a template.
pub(super) fn is_metadata(root: &Path, path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().as_encoded_bytes();
    let is_apple_double =
        || super::head(&root.join(path), 4).is_some_and(|head| head == "\0\x05\x16\x07");
    name == b".DS_Store" || (name.starts_with(b"._") && is_apple_double())
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        os::unix::fs::{PermissionsExt as _, symlink},
    };

    use tempfile::TempDir;

    use super::{super::Folder, *};

    const THIN: &[u8] = b"\xcf\xfa\xed\xfe\x0c\0\0\x01";
    const FAT: &[u8] = b"\xca\xfe\xba\xbe\0\0\0\x02";
    const JAVA: &[u8] = b"\xca\xfe\xba\xbe\0\0\0\x41";
    const ELF: &[u8] = b"\x7fELF\x02\x01\x01\0";

    fn release(files: &[(&str, &[u8])]) -> TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, content) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, content).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        root
    }

    fn refused_program(root: &TempDir, patterns: &[String]) -> Option<String> {
        let failure = Folder::open(root.path(), patterns).unwrap().check_commands("push").err()?;
        Some(failure.text.strip_prefix("push: ")?.split_once(" was built for macOS")?.0.to_owned())
    }

    #[test]
    fn default_commands_for_macos_are_refused() {
        for (path, content, is_refused) in [
            ("bin/serve", THIN, true),
            ("bin/serve", FAT, true),
            ("bin/migrate", THIN, true),
            ("bin/apply", THIN, true),
            ("bin/serve", ELF, false),
            ("bin/serve", JAVA, false),
            ("bin/serve", &THIN[..3], false),
            ("bin/tool", THIN, false),
            ("bin/contract", THIN, false),
        ] {
            let found = refused_program(&release(&[(path, content)]), &[]);
            assert_eq!(found.as_deref(), is_refused.then_some(path), "{path}: {content:?}");
        }
    }

    #[test]
    fn manifest_selects_which_commands_are_checked() {
        for (keys, expected) in [
            ("[service.web]\ncommand = ['./app', 'serve']", Some("./app")),
            ("[service.web]\ncommand = ['app']", Some("app")),
            ("migrate = ['./app']\n[service.web]\ncommand = ['node']", Some("./app")),
            ("[service.web]\ncommand = ['node', 'app']", None),
            ("[service.web]\nport = 8080", Some("bin/serve")),
        ] {
            let text = format!("version = 1\n{keys}\n");
            let root =
                release(&[(manifest::FILE, text.as_bytes()), ("app", THIN), ("bin/serve", THIN)]);
            assert_eq!(refused_program(&root, &[]).as_deref(), expected, "{keys}");
        }
    }

    #[test]
    fn excluded_and_external_files_are_not_checked() {
        let root = release(&[("bin/app", THIN)]);
        let outside = release(&[("sh", THIN)]);
        symlink(outside.path().join("sh"), root.path().join("bin/serve")).unwrap();
        assert_eq!(refused_program(&root, &[]), None);
        symlink("app", root.path().join("bin/migrate")).unwrap();
        assert_eq!(refused_program(&root, &[]).as_deref(), Some("bin/migrate"));
        assert_eq!(refused_program(&root, &["/bin".into()]), None);
    }

    #[test]
    fn a_store_path_is_checked_through_its_links() {
        let store = release(&[("app/bin/app", THIN), ("web/bin/other", ELF)]);
        let root = store.path().join("web");
        assert!(check_store_path("push", &root).is_ok());
        symlink(store.path().join("app/bin/app"), root.join("bin/serve")).unwrap();
        assert!(check_store_path("push", &root).unwrap_err().next.unwrap().contains("nix build"));
    }

    #[test]
    fn libraries_without_linux_build_are_reported() {
        let root = release(&[
            ("bcrypt/prebuilds/darwin-x64+arm64/bcrypt.node", FAT),
            ("bcrypt/prebuilds/linux-x64/bcrypt.glibc.node", ELF),
            ("cffi/_backend.cpython-312-darwin.so", THIN),
            ("cffi/_backend.cpython-312-x86_64-linux-gnu.so", ELF),
            ("fsevents/fsevents.node", FAT),
            ("gems/pg/pg_ext.bundle", THIN),
            ("sqlite3/build/sqlite3.node", THIN),
            ("vips-darwin-arm64/libvips.42.dylib", THIN),
            ("vips-linux-x64/libvips.so.42", ELF),
        ]);
        let warnings = |patterns: &[String]| {
            Folder::open(root.path(), patterns).unwrap().warnings(None).concat()
        };
        let all = warnings(&[]);
        assert!(
            all.contains("them: gems/pg/pg_ext.bundle, sqlite3/build/sqlite3.node. If"),
            "{all}"
        );
        assert_eq!(warnings(&["gems".into(), "sqlite3".into()]), "");
    }

    #[test]
    fn macos_metadata_files_are_reported() {
        let root = release(&[
            (".DS_Store", b""),
            ("db/._1.sql", b"\0\x05\x16\x07\0\x02"),
            ("._own", b"text"),
        ]);
        let warning = Folder::unpacked(root.path()).warnings(None).concat();
        assert!(
            warning.contains(": .DS_Store, db/._1.sql. To") && warning.contains("COPYFILE_DISABLE"),
            "{warning}"
        );
    }
}
