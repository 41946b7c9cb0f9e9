//! The programs that are copied to the hosts.

use std::{env, fs, path::Path};

use api::Exit;
use model::fleet::{LEVEL_4, LEVEL_5};

use super::{
    Session,
    facts::{Host, version_number},
    ssh::{Report, Requests},
};
use crate::{failure::Failure, render::warn};

const NAMES: [&str; 3] = ["deployinatord", "deployinatord-keeper", "deployinator"];

pub(crate) struct Program {
    pub(crate) name: &'static str,
    /// The architecture, as `uname -m` prints it. `None` if unrecognized; only the test run on the host checks it then.
    pub(crate) processor: Option<&'static str>,
    pub(crate) content: Vec<u8>,
}

/// Reads the programs from `folder`, or else from the directory of the current executable.
pub(crate) fn load(folder: Option<&Path>) -> Result<Vec<Program>, Failure> {
    let next = "install all programs with `cargo install --locked --path packaging` on Linux, or name a folder \
                with Linux builds: `--programs FOLDER`";
    let failed = |text: String| Failure::new(Exit::Usage, text, Some(next));
    let folder = match folder {
        Some(folder) => folder.to_owned(),
        None => env::current_exe()
            .map_err(|error| failed(format!("find this program: {error}")))?
            .with_file_name(""),
    };
    let read = |name| {
        let path = folder.join(name);
        let content = fs::read(&path).map_err(|error| failed(format!("read {}: {error}", path.display())))?;
        if !content.starts_with(b"\x7fELF") {
            return Err(failed(format!("{} is not a Linux executable", path.display())));
        }
        Ok(Program { name, processor: processor(&content), content })
    };
    NAMES.into_iter().map(read).collect()
}

/// Refuses programs that are built for another processor than the host's.
pub(crate) fn check_processor(host: &Host, programs: &[Program]) -> Result<(), Failure> {
    let processor = &host.facts.processor;
    let Some(built) =
        programs.iter().filter_map(|program| program.processor).find(|built| built != processor)
    else {
        return Ok(());
    };
    let cause = format!("its processor is {processor}, but the programs are built for {built}");
    let next = format!(
        "install the package for {processor} on it first, or name a folder with builds for it: `--programs FOLDER`"
    );
    Err(host.refusal(&cause, &next))
}

/// Refuses an agent that would exit because the fleet's level is too high for it. `version` is its `--version`.
pub(crate) fn check_level(host: &Host, version: &str, fleet_level: u32) -> Result<(), Failure> {
    let minor = match fleet_level {
        LEVEL_5.. => 5,
        LEVEL_4 => 4,
        _ => return Ok(()),
    };
    if version_number(version).is_none_or(|number| number >= [0, minor, 0]) {
        return Ok(());
    }
    let next = format!(
        "use programs of 0.{minor}.0 or later. If old ones are installed there, upgrade their package, or delete them"
    );
    Err(host.refusal(&format!("{version} cannot run in this fleet, which is at level {fleet_level}"), &next))
}

/// Copies the programs to a temporary folder on each host, and runs them there. A failure removes all copies.
pub(crate) fn stage(
    session: &mut Session<'_>,
    hosts: &[&Host],
    programs: &[Program],
    fleet_level: u32,
) -> Result<Vec<Report>, Failure> {
    let mut reports = Vec::new();
    for (index, host) in hosts.iter().enumerate() {
        let mut requests = Requests::default();
        for program in programs {
            requests.push_file("stage", program.name, 0o755, &program.content);
        }
        requests.push("try-programs", "");
        if !host.is_new() {
            requests.push("check-staged", "");
        }
        session.progress(&format!(
            "{}: copying the programs (host {} of {})",
            host.name(),
            index + 1,
            hosts.len()
        ));
        let staged = session.ssh.run(&host.ssh, "copy and run the programs", &requests).and_then(|report| {
            check_level(host, report.get("version").unwrap_or_default(), fleet_level).map(|()| report)
        });
        let mut failure = match staged {
            Ok(report) => {
                reports.push(report);
                continue;
            }
            Err(failure) => failure,
        };
        discard(session, &hosts[..=index]);
        let next = if failure.text.contains("cannot write") || failure.text.contains("mkdir") {
            "make sure that /usr/local/bin is writable and has free space"
        } else if failure.text.contains("rejects the configuration") {
            "change the configuration first, or name other builds: `--programs FOLDER`"
        } else {
            "name a folder with builds that run there: `--programs FOLDER`; those of `cargo xtask package` need only glibc 2.34"
        };
        failure.next.get_or_insert_with(|| next.to_owned());
        return Err(failure);
    }
    Ok(reports)
}

/// Removes the copies of [`stage`].
pub(crate) fn discard(session: &Session<'_>, hosts: &[&Host]) {
    for host in hosts {
        let requests = Requests::single("discard-programs", "");
        if let Err(failure) = session.ssh.run(&host.ssh, "remove the temporary copies", &requests) {
            warn(&failure.text);
        }
    }
}

/// Reads the `e_machine` field of an ELF header.
fn processor(elf: &[u8]) -> Option<&'static str> {
    match elf.get(18..20)? {
        [62, 0] => Some("x86_64"),
        [183, 0] => Some("aarch64"),
        [243, 0] => Some("riscv64"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_programs_must_be_linux_executables() {
        let dir = tempfile::tempdir().unwrap();
        let error = || load(Some(dir.path())).err().unwrap().text;
        assert!(error().contains("deployinatord: No such file"));
        for name in NAMES {
            fs::write(dir.path().join(name), [&b"\x7fELF"[..], &[0; 14], &[183, 0]].concat()).unwrap();
        }
        assert_eq!(load(Some(dir.path())).unwrap()[0].processor, Some("aarch64"));
        fs::write(dir.path().join("deployinator"), b"\xcf\xfa\xed\xfe").unwrap();
        assert!(error().ends_with("deployinator is not a Linux executable"));
    }
}
