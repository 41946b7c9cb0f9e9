//! Parses the keys that control how a service's programs are run.

use std::path::{Component, Path, PathBuf};

use ports::supervisor::{EnvironmentFile, KillMode, Mount, StopSignal};
use toml::Value;

use crate::{
    fragment::absolute_path,
    section::{Field, Section},
    values::{boolean, command, expand_home, host_command, number, one_of, text, texts},
};

pub(crate) struct ProgramsFragment {
    pub(crate) command: Field<Vec<String>>,
    pub(crate) before_migrate: Field<Vec<String>>,
    pub(crate) run: Field<bool>,
    pub(crate) jobs: Field<bool>,
    pub(crate) user: Field<String>,
    pub(crate) group: Field<String>,
    pub(crate) working_directory: Field<PathBuf>,
    pub(crate) environment_files: Field<Vec<EnvironmentFile>>,
    pub(crate) stop_signal: Field<StopSignal>,
    pub(crate) kill_mode: Field<KillMode>,
    pub(crate) holds_socket: Field<bool>,
    pub(crate) metadata: Field<bool>,
    pub(crate) mounts: Field<Vec<Mount>>,
    pub(crate) limits: LimitsFragment,
}

pub(crate) struct LimitsFragment {
    pub(crate) open_files: Field<u64>,
    pub(crate) core_bytes: Field<u64>,
    pub(crate) processes: Field<u64>,
    pub(crate) memory_bytes: Field<u64>,
    pub(crate) cpu_weight: Field<u64>,
}

/// The values of the `socket` key, each with whether the keeper opens the listening socket (socket
/// activation).
pub(crate) const SOCKETS: [(&str, bool); 2] = [("own", false), ("held", true)];

/// The keeper must be able to start a program under this limit.
const MIN_OPEN_FILES: u64 = 256;
/// No program can run in less memory.
const MIN_MEMORY_BYTES: u64 = 1 << 20;
/// Upper bound for limits in bytes (1 TiB).
const MAX_BYTES: u64 = 1 << 40;

pub(super) fn read(section: &mut Section<'_>) -> ProgramsFragment {
    ProgramsFragment {
        command: section.read("command", release_command),
        before_migrate: section.read("before_migrate", hook),
        run: section.read("run", boolean),
        jobs: section.read("jobs", boolean),
        user: section.read("user", account),
        group: section.read("group", account),
        working_directory: section.read("working_directory", absolute_path),
        environment_files: section.read("environment_files", environment_files),
        stop_signal: section.read("stop_signal", one_of(StopSignal::ALL)),
        kill_mode: section.read("kill_mode", one_of(KillMode::ALL)),
        holds_socket: section.read("socket", one_of(SOCKETS)),
        metadata: section.read("metadata", boolean),
        mounts: section.read("mounts", mounts),
        limits: limits(section.section("limits")),
    }
}

pub(crate) fn limits(mut section: Section<'_>) -> LimitsFragment {
    let fragment = LimitsFragment {
        open_files: section.read("open_files", number(MIN_OPEN_FILES..=1 << 30)),
        core_bytes: section.read("core_bytes", number(0..=MAX_BYTES)),
        processes: section.read("processes", number(1..=1 << 22)),
        memory_bytes: section.read("memory_bytes", number(MIN_MEMORY_BYTES..=MAX_BYTES)),
        cpu_weight: section.read("cpu_weight", number(1..=10_000)),
    };
    section.finish(|_| None);
    fragment
}

fn release_command(value: &Value) -> Result<Vec<String>, String> {
    let argv = command(value)?;
    let program = Path::new(&argv[0]);
    let is_inside =
        program.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
    if is_inside && program.file_name().is_some() {
        return Ok(argv);
    }
    Err("the program must be a path relative to the release, without `..`, such as \"bin/worker\""
        .into())
}

/// Parses a hook command. Its path must be absolute, or it could resolve to a program in the
/// release, which a push can replace.
fn hook(value: &Value) -> Result<Vec<String>, String> {
    if !command(value)?[0].starts_with('/') {
        return Err(
            "the program must be an absolute path, such as \"/usr/local/bin/backup-db\"".into()
        );
    }
    host_command(value)
}

/// Parses a user or group, by name or number. Its existence can be checked only on the host.
fn account(value: &Value) -> Result<String, String> {
    let name = text(value)?;
    let is_valid = |c: char| !c.is_whitespace() && !c.is_control() && !matches!(c, ':' | '/');
    if name.chars().all(is_valid) {
        return Ok(name);
    }
    Err("must be a name or a number in quotes, without spaces, `:` or `/`".into())
}

fn environment_files(value: &Value) -> Result<Vec<EnvironmentFile>, String> {
    texts(value)?.iter().map(|text| environment_file(text)).collect()
}

fn environment_file(text: &str) -> Result<EnvironmentFile, String> {
    let (path, optional) = match text.strip_prefix('-') {
        Some(path) => (path, true),
        None => (text, false),
    };
    let path = expand_home(path).map_err(|problem| format!("{text:?}: {problem}"))?;
    if path.starts_with('/') && !path.contains('\0') {
        return Ok(EnvironmentFile { path: path.into(), optional });
    }
    Err(format!("{text:?} must be an absolute path, with `-` before it if the file may be missing"))
}

fn mounts(value: &Value) -> Result<Vec<Mount>, String> {
    texts(value)?.iter().map(|text| mount(text)).collect()
}

/// Parses `SOURCE[:TARGET][:ro|:rw]`.
fn mount(text: &str) -> Result<Mount, String> {
    let writable = text.strip_suffix(":rw");
    let paths = writable.or(text.strip_suffix(":ro")).unwrap_or(text);
    let (source, target) = paths.split_once(':').unwrap_or((paths, paths));
    let is_valid = |path: &str| {
        path.starts_with('/')
            && !path.contains([':', '\0'])
            && path.split('/').all(|part| part != "..")
    };
    if is_valid(source) && is_valid(target) && Path::new(target).file_name().is_some() {
        return Ok(Mount {
            source: source.into(),
            target: target.into(),
            is_writable: writable.is_some(),
        });
    }
    Err(format!(
        "{text:?} must be an absolute path, or \"/on/the/host:/in/the/image\", with `:rw` after it to allow writing"
    ))
}
