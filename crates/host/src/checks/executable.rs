//! Predicts from a file's first bytes whether the kernel can execute it.

use std::{
    fs::{self, File},
    io::Read as _,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{FileExt as _, PermissionsExt as _},
    },
    path::{Path, PathBuf},
};

use model::fleet::stored_reason::SCRIPT_INTERPRETER;

use super::Findings;

/// The kernel reads this many bytes to identify a file.
const HEAD_BYTES: usize = 256;
/// The longest chain of interpreters that are scripts themselves.
const MAX_SCRIPT_DEPTH: usize = 4;
/// The ELF machine type of this build, and a second type that the same kernel may also run.
const MACHINE: Option<(u16, u16)> = if cfg!(target_arch = "x86_64") {
    Some((62, 3))
} else if cfg!(target_arch = "aarch64") {
    Some((183, 40))
} else {
    None
};

/// The context in which a program starts.
#[derive(Debug, Clone, Copy)]
pub(super) struct ExecContext<'a> {
    /// The working directory.
    pub(super) directory: &'a Path,
    /// The value of `PATH`.
    pub(super) path: &'a str,
}

/// Checks a program. `name` identifies it in messages.
pub(super) fn check(file: &Path, name: &str, context: &ExecContext<'_>) -> Findings {
    check_file(file, name, context, MAX_SCRIPT_DEPTH)
}

fn check_file(file: &Path, name: &str, context: &ExecContext<'_>, depth_left: usize) -> Findings {
    // A problem with the release's own file is only a warning, because the store repairs a modified
    // release before it runs. Nothing repairs an interpreter, so there it is an obstacle.
    let problem = if depth_left == MAX_SCRIPT_DEPTH {
        Findings::warning::<String>
    } else {
        Findings::obstacle::<String>
    };
    match fs::metadata(file) {
        Err(error) if is_missing(&error) => return problem(format!("{name} does not exist")),
        Err(error) => return Findings::warning(format!("{name} cannot be inspected: {error}")),
        Ok(metadata) if !metadata.is_file() => return problem(format!("{name} is not a file")),
        Ok(metadata) if metadata.permissions().mode() & 0o111 == 0 => {
            return problem(format!("{name} is not executable: chmod +x"));
        }
        Ok(_) => (),
    }
    // A file can be executable without being readable.
    let Ok(opened) = File::open(file) else { return Findings::default() };
    let mut head = Vec::with_capacity(HEAD_BYTES);
    if (&opened).take(HEAD_BYTES as u64).read_to_end(&mut head).is_err() {
        return Findings::default();
    }
    if head.is_empty() {
        return Findings::obstacle(format!("{name} is empty"));
    }
    if let Some(line) = head.strip_prefix(b"#!") {
        return check_script(line, name, context, depth_left);
    }
    if head.starts_with(b"\x7fELF") {
        return check_elf(&opened, &head, name);
    }
    if head.starts_with(b"\xef\xbb\xbf#!") {
        return Findings::warning(format!(
            "{name} begins with a byte-order mark, which hides its #! from the kernel; save it without one"
        ));
    }
    // Some systems register other formats, and some callers pass such a file to a shell.
    Findings::warning(format!(
        "{name} is neither a program nor a script that begins with #! and its interpreter"
    ))
}

fn is_missing(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory)
}

/// `line` is the rest of the file's head after `#!`.
fn check_script(line: &[u8], name: &str, context: &ExecContext<'_>, depth_left: usize) -> Findings {
    let end_of_file = (line.len() + "#!".len() < HEAD_BYTES).then_some(line.len());
    let Some(end) = line.iter().position(|byte| *byte == b'\n').or(end_of_file) else {
        return Findings::warning(format!(
            "the first line of {name} is longer than the kernel reads"
        ));
    };
    let is_space = |byte: &u8| matches!(byte, b' ' | b'\t');
    let line = &line[..end];
    let start = line.iter().position(|byte| !is_space(byte)).unwrap_or(end);
    let line = &line[start..];
    let end = line.iter().position(is_space).unwrap_or(line.len());
    let (interpreter, rest) = line.split_at(end);
    if interpreter.is_empty() {
        return Findings::obstacle(format!(
            "the first line of {name} names no interpreter after #!"
        ));
    }
    let path = context.directory.join(std::ffi::OsStr::from_bytes(interpreter));
    let interpreter_name = String::from_utf8_lossy(interpreter).into_owned();
    if fs::metadata(&path).is_err_and(|error| is_missing(&error)) {
        return Findings::obstacle(missing_interpreter(name, &interpreter_name));
    }
    if path.file_name().is_some_and(|file| file == "env")
        && let Some(command) = env_command(&String::from_utf8_lossy(rest))
        && !is_on_path(&command, context.path)
    {
        let path = if command.ends_with('\r') {
            String::new()
        } else {
            format!(" in PATH ({})", context.path)
        };
        return Findings::obstacle(missing_interpreter(name, &command) + &path);
    }
    if rest.ends_with(b"\r") {
        let text = format!(
            "the first line of {name} ends with CR LF (a Windows line ending), so {interpreter_name} gets an option that ends with CR; save it with LF line endings"
        );
        return if refuses_cr(&path) { Findings::obstacle(text) } else { Findings::warning(text) };
    }
    match depth_left.checked_sub(1) {
        Some(left) => check_file(
            &path,
            &format!("{interpreter_name}, the interpreter of {name},"),
            context,
            left,
        ),
        None => Findings::default(),
    }
}

fn missing_interpreter(name: &str, interpreter: &str) -> String {
    match interpreter.strip_suffix('\r') {
        Some(intended) => format!(
            "the first line of {name} ends with CR LF (a Windows line ending), so the CR becomes part of the name of the interpreter \
             {intended:?}, which is then not found; save it with LF line endings"
        ),
        None => {
            format!("{interpreter}, {SCRIPT_INTERPRETER} {name}, was not found")
        }
    }
}

/// Whether the interpreter is known to exit on an unknown option.
fn refuses_cr(interpreter: &Path) -> bool {
    let name = interpreter.file_name().unwrap_or_default().to_string_lossy();
    ["sh", "bash", "dash"].contains(&&*name) || name.starts_with("python")
}

/// The program that `env` searches for, or `None` if the arguments are too complex to tell.
fn env_command(arguments: &str) -> Option<String> {
    let arguments = arguments.trim_matches([' ', '\t']);
    let word = match arguments.strip_prefix("-S") {
        Some(split) => split.split_ascii_whitespace().next()?,
        None => arguments,
    };
    let is_plain = !word.is_empty()
        && !word.starts_with('-')
        && !word.contains(['=', '/', '\\', '$', '"', '\'']);
    is_plain.then(|| word.to_owned())
}

fn is_on_path(command: &str, path: &str) -> bool {
    let mut entries = path.split(':').map(Path::new);
    // A relative or empty entry depends on the working directory or the shell, so assume a match.
    entries.any(|entry| !entry.is_absolute() || entry.join(command).exists())
}

fn check_elf(file: &File, head: &[u8], name: &str) -> Findings {
    let read_u16 = |at: usize| Some(u16::from_le_bytes(head.get(at..at + 2)?.try_into().ok()?));
    // Only 64-bit little-endian ELF is checked. Other formats are rare, and any problem shows when
    // the program starts.
    let is_known = head.get(4..6) == Some(&[2, 1]);
    if let (Some(machine), Some((native, compatible))) = (read_u16(18), MACHINE)
        && machine != native
        && machine != compatible
    {
        let text = format!(
            "{name} was built for another CPU architecture; this host is {}",
            std::env::consts::ARCH
        );
        return if may_emulate() { Findings::warning(text) } else { Findings::obstacle(text) };
    }
    match loader(file, head).filter(|_| is_known) {
        Some(loader) if fs::metadata(&loader).is_err_and(|error| is_missing(&error)) => {
            let loader = loader.display();
            Findings::obstacle(format!(
                "{name} needs the loader {loader}, which does not exist: it was built for another system; link it statically, or build it for \
                 this system"
            ))
        }
        _ => Findings::default(),
    }
}

/// The dynamic loader (`PT_INTERP`) of a 64-bit program.
fn loader(file: &File, head: &[u8]) -> Option<PathBuf> {
    let read_u64 =
        |bytes: &[u8], at: usize| Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?));
    let read_u16 = |at: usize| Some(u16::from_le_bytes(head.get(at..at + 2)?.try_into().ok()?));
    let table = read_u64(head, 32)?;
    let size = read_u16(54)?;
    let count = read_u16(56)?;
    (0..u64::from(count.min(64))).find_map(|index| {
        let mut entry = [0; 56];
        file.read_exact_at(&mut entry, table.checked_add(index * u64::from(size))?).ok()?;
        if entry[..4] != [3, 0, 0, 0] {
            return None;
        }
        let length = usize::try_from(read_u64(&entry, 32)?)
            .ok()
            .filter(|length| (2..=4096).contains(length))?;
        let mut path = vec![0; length];
        file.read_exact_at(&mut path, read_u64(&entry, 8)?).ok()?;
        let path = path.split(|byte| *byte == 0).next()?;
        Some(PathBuf::from(std::ffi::OsStr::from_bytes(path)))
    })
}

/// Whether the system may run foreign formats through `binfmt_misc`. Assumes so if that is not
/// mounted, as in most containers.
fn may_emulate() -> bool {
    let folder = Path::new("/proc/sys/fs/binfmt_misc");
    let Ok(mut formats) = fs::read_dir(folder) else { return false };
    !folder.join("status").exists()
        || formats.any(|entry| {
            entry.is_ok_and(|entry| {
                !matches!(entry.file_name().to_str(), Some("register" | "status"))
            })
        })
}
