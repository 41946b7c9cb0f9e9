//! The programs that are copied to the hosts.

mod source;

use std::{collections::BTreeSet, path::Path};

use api::Failure;
use model::fleet::{LEVEL_4, LEVEL_5, LEVEL_6, LEVEL_7, LEVEL_8};

use self::source::Source;
use crate::{
    Report, Request, Session,
    inspect::facts::{Host, version_number},
    record::view::digest,
    ssh::Fault,
};

const NAMES: [&str; 3] = ["deployinatord", "deployinatord-keeper", "deployinator"];

/// The builds that the hosts of one run need.
#[derive(Default)]
pub struct Programs(pub(crate) Vec<Build>);

/// The programs for one processor.
pub struct Build {
    /// As `uname -m` prints it. `None` if unrecognized; only the test run on the host checks it
    /// then.
    pub(crate) processor: Option<&'static str>,
    pub(crate) programs: Vec<Program>,
}

pub(crate) struct Program {
    name: &'static str,
    content: Vec<u8>,
}

impl Programs {
    /// Reads the programs for these hosts. `option` is `--programs`.
    pub async fn load(
        session: &Session,
        option: Option<&Path>,
        hosts: &[&Host],
    ) -> Result<Self, Failure> {
        let processors: BTreeSet<&str> =
            hosts.iter().map(|host| host.facts.processor.as_str()).collect();
        if processors.is_empty() {
            return Ok(Self::default());
        }
        Source::new(option)?.builds(session, &Vec::from_iter(processors)).await.map(Self)
    }

    pub fn for_host(&self, host: &Host) -> Result<&Build, Failure> {
        let processor = &host.facts.processor;
        self.0.iter().find(|build| build.processor.is_none_or(|built| built == processor)).ok_or_else(|| {
            let cause = match self.0.first().and_then(|build| build.processor) {
                Some(built) => {
                    format!("its processor is {processor}, but the programs are built for {built}")
                }
                None => format!("its processor is {processor}, for which the release has no tarball"),
            };
            let next = format!(
                "build them with `cargo xtask package --target {processor}-unknown-linux-gnu`, and add \
                 `--programs target/package`; or install the package there first"
            );
            host.refusal(&cause, &next)
        })
    }
}

impl Build {
    fn new(programs: Vec<Program>) -> Self {
        Self {
            processor: programs.iter().find_map(|program| processor(&program.content)),
            programs,
        }
    }

    /// Whether a report of [`Request::InspectPrograms`] shows these programs.
    pub fn is_installed(&self, report: &Report) -> bool {
        let mut wanted =
            self.programs.iter().map(|it| format!("{} {}", it.name, digest(&it.content)));
        wanted.all(|wanted| report.all("checksum").any(|found| found == wanted))
    }
}

/// Refuses an agent that would exit because the fleet's level is too high for it. `version` is its
/// `--version`.
pub fn check_level(host: &Host, version: &str, fleet_level: u32) -> Result<(), Failure> {
    let minor = match fleet_level {
        LEVEL_8.. => 8,
        LEVEL_7 => 7,
        LEVEL_6 => 6,
        LEVEL_5 => 5,
        LEVEL_4 => 4,
        _ => return Ok(()),
    };
    if version_number(version).is_none_or(|number| number >= [0, minor, 0]) {
        return Ok(());
    }
    let next = format!(
        "use programs of 0.{minor}.0 or later. If old ones are installed there, upgrade their package, or delete them"
    );
    Err(host.refusal(
        &format!("{version} cannot run in this fleet, which is at level {fleet_level}"),
        &next,
    ))
}

/// Copies the programs to a temporary folder on each host, and runs them there. A failure removes
/// all copies.
pub fn stage(
    session: &Session,
    hosts: &[&Host],
    programs: &Programs,
    fleet_level: u32,
) -> Result<Vec<Report>, Failure> {
    let stage_all = hosts.iter().enumerate().map(|(index, host)| {
        session.progress(&format!(
            "{}: copying the programs (host {} of {})",
            host.name(),
            index + 1,
            hosts.len()
        ));
        stage_one(session, host, programs, fleet_level)
            .inspect_err(|_| discard(session, &hosts[..=index]))
    });
    stage_all.collect()
}

fn stage_one(
    session: &Session,
    host: &Host,
    programs: &Programs,
    fleet_level: u32,
) -> Result<Report, Failure> {
    let programs = programs.for_host(host)?.programs.iter();
    let mut requests: Vec<_> =
        programs.map(|it| Request::Stage { name: it.name, content: &it.content }).collect();
    requests.push(Request::TryPrograms);
    if !host.is_new() {
        requests.push(Request::CheckStaged);
    }
    let report = session.run(&host.ssh, "copy and run the programs", &requests).map_err(|error| {
        let next = match error.fault {
            Fault::ConfigurationRejected => "change the configuration first, or name other builds: `--programs FOLDER`",
            _ => "name a folder with builds that run there: `--programs FOLDER`; those of `cargo xtask package` need only glibc 2.34",
        };
        error.or_next(next)
    })?;
    check_level(host, report.get("version").unwrap_or_default(), fleet_level)?;
    Ok(report)
}

/// Removes the copies of [`stage`].
pub fn discard(session: &Session, hosts: &[&Host]) {
    for host in hosts {
        if let Err(error) =
            session.run(&host.ssh, "remove the temporary copies", &[Request::DiscardPrograms])
        {
            session.warn(&Failure::from(error).text);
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
    use crate::inspect::facts::Facts;

    #[test]
    fn agent_below_the_fleet_level_is_refused() {
        let ssh = "h1".parse().unwrap();
        let host = Host { ssh, requested_address: None, facts: Facts::default() };

        assert!(check_level(&host, "deployinatord 0.3.0", LEVEL_4).is_err());
        assert!(check_level(&host, "deployinatord 0.4.0 (bc1453d)", LEVEL_4).is_ok());
        assert!(check_level(&host, "deployinatord 0.4.0 (bc1453d)", LEVEL_5).is_err());
        assert!(check_level(&host, "deployinatord 0.5.0 (aaa284c)", LEVEL_5).is_ok());
        assert!(check_level(&host, "deployinatord 0.5.0 (aaa284c)", LEVEL_6).is_err());
        assert!(check_level(&host, "deployinatord 0.6.0", LEVEL_6).is_ok());
        assert!(check_level(&host, "deployinatord 0.6.0", LEVEL_7).is_err());
    }
}
