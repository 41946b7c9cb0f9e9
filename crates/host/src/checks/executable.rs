//! Whether the kernel would run a file: its first bytes say what it needs.

use std::{
    fs::{self, File},
    io::Read as _,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{FileExt as _, PermissionsExt as _},
    },
    path::{Path, PathBuf},
};

use super::Found;

/// So much of a file the kernel looks at.
const HEAD: usize = 256;
/// Interpreters that are scripts themselves, one after the other, at the most.
const SCRIPTS: usize = 4;
/// The machine that this program was built for, as ELF names it, and one whose programs its kernel may run as well.
const MACHINE: Option<(u16, u16)> = if cfg!(target_arch = "x86_64") {
    Some((62, 3))
} else if cfg!(target_arch = "aarch64") {
    Some((183, 40))
} else {
    None
};

/// What a program finds when it is started.
#[derive(Debug, Clone, Copy)]
pub(super) struct Surroundings<'a> {
    /// Where it is started.
    pub(super) directory: &'a Path,
    /// Its `PATH`.
    pub(super) path: &'a str,
}

/// Looks at a program that people know by `name`.
pub(super) fn look(file: &Path, name: &str, around: &Surroundings<'_>) -> Found {
    runs(file, name, around, SCRIPTS)
}

fn runs(file: &Path, name: &str, around: &Surroundings<'_>, scripts: usize) -> Found {
    // The store puts back what was changed in a staged release, before it is run. Nobody does that for an interpreter.
    let unfit = if scripts == SCRIPTS { Found::doubt::<String> } else { Found::obstacle::<String> };
    match fs::metadata(file) {
        Err(error) if is_missing(&error) => return unfit(format!("{name} is not there")),
        Err(error) => return Found::doubt(format!("{name} cannot be looked at: {error}")),
        Ok(about) if !about.is_file() => return unfit(format!("{name} is not a file")),
        Ok(about) if about.permissions().mode() & 0o111 == 0 => {
            return unfit(format!("{name} is not executable: chmod +x"));
        }
        Ok(_) => (),
    }
    // Who may run it may not be allowed to read it.
    let Ok(opened) = File::open(file) else { return Found::default() };
    let mut head = Vec::with_capacity(HEAD);
    if (&opened).take(HEAD as u64).read_to_end(&mut head).is_err() {
        return Found::default();
    }
    if head.is_empty() {
        return Found::obstacle(format!("{name} is empty"));
    }
    if let Some(line) = head.strip_prefix(b"#!") {
        return of_script(line, name, around, scripts);
    }
    if head.starts_with(b"\x7fELF") {
        return of_elf(&opened, &head, name);
    }
    if head.starts_with(b"\xef\xbb\xbf#!") {
        return Found::doubt(format!(
            "{name} begins with a byte-order mark, so the system does not see its #!; save it without one"
        ));
    }
    // Some systems are taught other formats, and some callers hand such a file to a shell.
    Found::doubt(format!("{name} is neither a program nor a script that begins with #! and its interpreter"))
}

fn is_missing(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory)
}

/// `line` is what follows `#!`, and more.
fn of_script(line: &[u8], name: &str, around: &Surroundings<'_>, scripts: usize) -> Found {
    let Some(end) = line.iter().position(|byte| *byte == b'\n') else {
        return Found::doubt(format!("the first line of {name} is longer than the system reads"));
    };
    let is_space = |byte: &u8| matches!(byte, b' ' | b'\t');
    let line = &line[..end];
    let start = line.iter().position(|byte| !is_space(byte)).unwrap_or(end);
    let line = &line[start..];
    let end = line.iter().position(is_space).unwrap_or(line.len());
    let (interpreter, rest) = line.split_at(end);
    if interpreter.is_empty() {
        return Found::obstacle(format!("the first line of {name} names no interpreter after #!"));
    }
    let path = around.directory.join(std::ffi::OsStr::from_bytes(interpreter));
    let said = String::from_utf8_lossy(interpreter).into_owned();
    if fs::metadata(&path).is_err_and(|error| is_missing(&error)) {
        return Found::obstacle(missing(name, &said));
    }
    if path.file_name().is_some_and(|file| file == "env")
        && let Some(command) = sought(&String::from_utf8_lossy(rest))
        && !is_found(&command, around.path)
    {
        let path =
            if command.ends_with('\r') { String::new() } else { format!(", as PATH is {}", around.path) };
        return Found::obstacle(missing(name, &command) + &path);
    }
    if rest.ends_with(b"\r") {
        let text = format!(
            "the first line of {name} ends with CR LF, as Windows saves it, so {said} gets an option that ends with CR; save it with LF alone"
        );
        return if refuses_cr(&path) { Found::obstacle(text) } else { Found::doubt(text) };
    }
    match scripts.checked_sub(1) {
        Some(left) => runs(&path, &format!("{said}, the interpreter of {name},"), around, left),
        None => Found::default(),
    }
}

fn missing(name: &str, interpreter: &str) -> String {
    match interpreter.strip_suffix('\r') {
        Some(meant) => format!(
            "the first line of {name} ends with CR LF, as Windows saves it, so the interpreter {meant:?} is looked for by a name that ends \
             with CR, and is not there; save it with LF alone"
        ),
        None => format!("{interpreter}, the interpreter that the first line of {name} names, is not there"),
    }
}

/// Whether an interpreter is known to end at an option that it does not know.
fn refuses_cr(interpreter: &Path) -> bool {
    let name = interpreter.file_name().unwrap_or_default().to_string_lossy();
    ["sh", "bash", "dash"].contains(&&*name) || name.starts_with("python")
}

/// The program that `env` looks for; none where that is not plain to see.
fn sought(arguments: &str) -> Option<String> {
    let arguments = arguments.trim_matches([' ', '\t']);
    let word = match arguments.strip_prefix("-S") {
        Some(split) => split.split_ascii_whitespace().next()?,
        None => arguments,
    };
    let is_plain =
        !word.is_empty() && !word.starts_with('-') && !word.contains(['=', '/', '\\', '$', '"', '\'']);
    is_plain.then(|| word.to_owned())
}

fn is_found(command: &str, path: &str) -> bool {
    let mut places = path.split(':').map(Path::new);
    // Where it depends on the directory, or on what a shell makes of no PATH at all, nobody knows.
    places.any(|place| !place.is_absolute() || place.join(command).exists())
}

fn of_elf(file: &File, head: &[u8], name: &str) -> Found {
    let number = |at: usize| Some(u16::from_le_bytes(head.get(at..at + 2)?.try_into().ok()?));
    // 64 bits, the lowest first: everything else is rare, and left to the start.
    let is_known = head.get(4..6) == Some(&[2, 1]);
    if let (Some(machine), Some((own, other))) = (number(18), MACHINE)
        && machine != own
        && machine != other
    {
        let text = format!(
            "{name} was built for another kind of processor than this host's, which is {}",
            std::env::consts::ARCH
        );
        return if emulates() { Found::doubt(text) } else { Found::obstacle(text) };
    }
    match loader(file, head).filter(|_| is_known) {
        Some(loader) if fs::metadata(&loader).is_err_and(|error| is_missing(&error)) => {
            let loader = loader.display();
            Found::obstacle(format!(
                "{name} needs the loader {loader}, which is not there: it was built for another system; link it statically, or build it for \
                 this one"
            ))
        }
        _ => Found::default(),
    }
}

/// The loader of a program of 64 bits (`PT_INTERP`).
fn loader(file: &File, head: &[u8]) -> Option<PathBuf> {
    let long = |from: &[u8], at: usize| Some(u64::from_le_bytes(from.get(at..at + 8)?.try_into().ok()?));
    let short = |at: usize| Some(u16::from_le_bytes(head.get(at..at + 2)?.try_into().ok()?));
    let (table, size, count) = (long(head, 32)?, short(54)?, short(56)?);
    (0..u64::from(count.min(64))).find_map(|number| {
        let mut entry = [0; 56];
        file.read_exact_at(&mut entry, table.checked_add(number * u64::from(size))?).ok()?;
        if entry[..4] != [3, 0, 0, 0] {
            return None;
        }
        let length = usize::try_from(long(&entry, 32)?).ok().filter(|length| (2..=4096).contains(length))?;
        let mut path = vec![0; length];
        file.read_exact_at(&mut path, long(&entry, 8)?).ok()?;
        let path = path.split(|byte| *byte == 0).next()?;
        Some(PathBuf::from(std::ffi::OsStr::from_bytes(path)))
    })
}

/// Whether this system runs formats that it was taught, or may: where their list is not mounted, as in most containers, it cannot be seen.
fn emulates() -> bool {
    let folder = Path::new("/proc/sys/fs/binfmt_misc");
    let Ok(mut taught) = fs::read_dir(folder) else { return false };
    !folder.join("status").exists()
        || taught.any(|entry| {
            entry.is_ok_and(|entry| !matches!(entry.file_name().to_str(), Some("register" | "status")))
        })
}
