//! Checks that run before a service's program starts. `deployinatord check`, dry runs, staging and
//! the last check before a host leaves service all use them, and so report the same messages.
//!
//! An obstacle is certain to make the start fail; anything less certain is a warning. The checks
//! change nothing, and the host machine decides what to do with the result.

mod capacity;
pub mod databases;
pub mod definition;
mod disk;
mod executable;
pub mod exposed_ports;
mod image;
mod inner_ports;
pub mod jobs;
mod listeners;
pub mod open_ports;
pub mod service;
pub mod variables;

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use config::Programs;
use manifest::is_executable;
use model::Release;
use model::fleet::stored_reason::INSTALL_PROGRAM;
use ports::{fault::Chain, supervisor::Account};
use rustix::fs::StatVfsMountFlags;
use supervisor::{
    account::{self, AccountError},
    environment, limits,
};

use crate::{
    resolved::{ResolveError, ResolvedService, Resolver, Runtime},
    store::HostStore,
};

pub(crate) use self::{
    capacity::{outgoing_ports, second_copy_obstacle},
    disk::needs_reserve,
    inner_ports::missing_ports,
    listeners::{Listener, listeners_at, process_variable, with_owner},
};
pub use self::{
    disk::{disk_full_message, has_room},
    listeners::{owner_of, unanswered_packets},
};

/// The result of one or more checks.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Findings {
    /// Problems that are certain to make the start fail.
    pub(crate) obstacles: Vec<String>,
    /// Problems that may make the start fail.
    pub(crate) warnings: Vec<String>,
}

impl Findings {
    pub(crate) fn obstacle<T: Into<String>>(text: T) -> Self {
        Self { obstacles: vec![text.into()], warnings: Vec::new() }
    }

    pub(crate) fn warning<T: Into<String>>(text: T) -> Self {
        Self { obstacles: Vec::new(), warnings: vec![text.into()] }
    }

    pub(crate) fn and(mut self, other: Self) -> Self {
        self.obstacles.extend(other.obstacles);
        self.warnings.extend(other.warnings);
        self
    }

    /// All messages, obstacles first.
    pub(crate) fn all(self) -> impl Iterator<Item = String> {
        self.obstacles.into_iter().chain(self.warnings)
    }
}

/// The host directories that a start depends on.
#[derive(Debug, Clone)]
pub(crate) struct Directories {
    /// Contains the staged releases, each under its id.
    pub(crate) releases: PathBuf,
    /// The agent and the keeper write here at every start.
    pub(crate) state: PathBuf,
}

/// Checks the requirements that do not depend on the release.
pub(crate) fn check_host(programs: &Programs, directories: &Directories) -> Findings {
    let mut findings = match account::resolve(programs.user.as_deref(), programs.group.as_deref()) {
        Ok(login) => {
            let account = login.map(|login| login.account);
            let limits =
                limits::obstacle(&programs.limits, account.as_ref()).map(Findings::warning);
            check_access(
                account.as_ref(),
                nearest_existing(&directories.releases),
                "releases are below it",
            )
            .and(limits.unwrap_or_default())
        }
        // The user database may be available again at the next attempt.
        Err(error @ AccountError::LookUp { .. }) => Findings::warning(Chain(&error).to_string()),
        Err(error) => Findings::obstacle(Chain(&error).to_string()),
    };
    if let Some(path) = programs.working_directory.as_ref().filter(|path| !path.is_dir()) {
        let path = path.display();
        let text = format!(
            "working_directory {path} does not exist; create it, or change service.NAME.working_directory"
        );
        findings = findings.and(Findings::obstacle(text));
    }
    if let Err(error) = environment::read(&programs.environment_files) {
        let text =
            format!("{}; fix the file, or change service.NAME.environment_files", Chain(&error));
        findings = findings.and(Findings::obstacle(text));
    }
    findings
}

/// Checks the directories that all services share: releases must be executable, and the state
/// directory needs free space.
pub(crate) fn check_directories(directories: &Directories) -> Findings {
    check_exec_mount(&directories.releases).and(disk::check_space(&directories.state))
}

/// The message for a port that another program listens on.
pub(crate) fn port_taken_message(listener: &Listener) -> String {
    let port = listener.address.port();
    format!(
        "port {port} is taken by {listener}, which is not part of this service; stop it, or change service.NAME.port"
    )
}

/// Resolves a program that a release names. A bare name that is not in the release's root is left
/// for a search of `PATH`.
pub(crate) fn defined_program(root: &Path, program: &str) -> PathBuf {
    let in_release = root.join(program);
    if program.contains('/') || is_executable(&in_release) { in_release } else { program.into() }
}

/// The folder with this host's copy of a release that may not be staged yet: an upload, the staged
/// release or its source. The folder does not exist if the host has no copy.
fn local_copy(store: &HostStore, resolver: &Resolver, release: &Release) -> PathBuf {
    let mut copies = store.unstaged_root(&release.id).into_iter().chain([resolver.staged(release)]);
    copies.find(|root| root.is_dir()).unwrap_or_else(|| release.source.clone().into())
}

/// Checks that the release in `root` can serve and, if `migrates` is set, that it can migrate. A
/// release that is not staged yet passes.
pub(crate) fn check_release(
    resolver: &Resolver,
    release: &Release,
    root: &Path,
    migrates: bool,
) -> Findings {
    let service = match resolver.resolve(release, root) {
        Ok(service) => service,
        Err(ResolveError::Image(why)) => return Findings::obstacle(why),
        // `definition::obstacle` reports an invalid definition, and the store verifies the files
        // before a start.
        Err(
            ResolveError::Definition(_) | ResolveError::NotUnpacked | ResolveError::Variables(_),
        ) => {
            return Findings::default();
        }
    };
    match &service.runtime {
        Runtime::Host { .. } => check_programs(&service, migrates),
        Runtime::Container(image) => image::check(&service, image, migrates)
            .err()
            .map(Findings::obstacle)
            .unwrap_or_default(),
    }
}

/// Checks the programs of a release that is not an image. Ignores which users may execute them,
/// because the store sets the permissions before a start.
fn check_programs(service: &ResolvedService, migrates: bool) -> Findings {
    let ResolvedService { release, staged: root, definition, tasks, programs, .. } = service;
    if !root.is_dir() {
        return Findings::default();
    }
    let path = service.search_path();
    let context = executable::ExecContext {
        directory: programs.working_directory.as_deref().unwrap_or(root),
        path: &path,
    };
    let defined = definition.command.as_deref().and_then(program_of);
    let check = |name: &str| executable::check(&root.join(name), name, &context);
    let serve = match (programs.command.as_ref().and_then(|argv| argv.first()), defined) {
        // The store checks only that a release has `bin/serve`, so the host's own command may be
        // missing.
        (Some(name), _) if !is_executable(&root.join(name)) => Findings::obstacle(format!(
            "the release has no executable {name}; service.NAME.command must name a program that both the current and the next release have"
        )),
        (Some(name), _) => check(name),
        (None, Some(name)) => check_defined(root, name, &context),
        (None, None) if release.definition.is_some() && !root.join("bin/serve").exists() => {
            Findings::obstacle(format!(
                "the release's {} does not define this service; add a [service.NAME] table, or leave the service out of the push",
                manifest::FILE
            ))
        }
        (None, None) => check("bin/serve"),
    };
    match tasks.migrate.as_deref().and_then(program_of) {
        _ if !migrates => serve,
        Some(name) => serve.and(check_defined(root, name, &context)),
        None => serve.and(check("bin/migrate")),
    }
}

/// The program that a command needs. `init` writes `sh -c "exec PROGRAM …"` for a command with
/// variables, and the shell would report a missing program only as a crash.
fn program_of(argv: &[String]) -> Option<&str> {
    let is_plain = |word: &str| {
        word.starts_with(|letter: char| letter.is_ascii_alphabetic())
            && word.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.=".contains(letter))
    };
    let is_skipped = |word: &str| {
        word == "env" || (is_plain(word) && word.contains('=') && !word.starts_with("PATH="))
    };
    if let [shell, option, script] = argv
        && (shell.as_str(), option.as_str()) == ("sh", "-c")
        && let Some(command) = script.strip_prefix("exec ")
        && let Some(program) = command.split(' ').find(|word| !is_skipped(word))
        && is_plain(program)
        && !program.contains('=')
    {
        return Some(program);
    }
    argv.first().map(String::as_str)
}

fn check_defined(root: &Path, name: &str, context: &executable::ExecContext<'_>) -> Findings {
    let program = defined_program(root, name);
    let mut searched =
        context.path.split(':').map(|folder| context.directory.join(folder).join(&program));
    match searched.find(|candidate| is_executable(candidate)) {
        Some(file) => executable::check(&file, name, context),
        None => Findings::obstacle(format!(
            "{} names the program {name}, which is not {}; {INSTALL_PROGRAM}",
            manifest::FILE,
            if name.contains('/') {
                "an executable file here".to_owned()
            } else {
                format!("in the release or in PATH ({})", context.path)
            }
        )),
    }
}

/// Checks that the account can reach a path. A group or an ACL may grant access that the mode bits
/// for others deny.
fn check_access(account: Option<&Account>, path: &Path, why: &str) -> Findings {
    let Some(account) = account else { return Findings::default() };
    let Some(barrier) = account::access_problem(account, path) else { return Findings::default() };
    let text = format!("{barrier}; {why}, so make it accessible to other users: chmod o+x");
    if is_closed(account, path) { Findings::obstacle(text) } else { Findings::warning(text) }
}

/// Whether a directory on the path is accessible only to its owner, and the account is not that
/// owner.
fn is_closed(account: &Account, path: &Path) -> bool {
    let Ok(path) = fs::canonicalize(path) else { return false };
    let closed = |step: &Path| {
        fs::metadata(step)
            .is_ok_and(|stats| stats.uid() != account.uid && stats.mode() & 0o011 == 0)
    };
    account.uid != 0 && path.ancestors().any(|step| closed(step) && !has_acl(step))
}

pub(crate) fn has_acl(path: &Path) -> bool {
    let lists = ["system.posix_acl_access", "system.nfs4_acl"];
    lists.iter().any(|list| {
        rustix::fs::getxattr(path, *list, &mut [0_u8; 0][..]).is_ok_and(|size| size > 0)
    })
}

/// Checks that the file system of the releases is not mounted `noexec`.
fn check_exec_mount(releases: &Path) -> Findings {
    let existing = nearest_existing(releases);
    match rustix::fs::statvfs(existing) {
        Ok(stats) if stats.f_flag.contains(StatVfsMountFlags::NOEXEC) => {
            Findings::obstacle(format!(
                "releases are stored in {}, on a file system that is mounted noexec, so they cannot be run; mount it with \
             exec, or move agent.state_dir",
                releases.display()
            ))
        }
        _ => Findings::default(),
    }
}

/// The path, or its nearest existing ancestor, in which the missing part will be created.
pub(crate) fn nearest_existing(path: &Path) -> &Path {
    path.ancestors().find(|path| path.exists()).unwrap_or(Path::new("/"))
}

#[cfg(test)]
mod tests;
