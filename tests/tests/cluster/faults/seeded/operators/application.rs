//! An application with two services, which writes down its release and secret at each start.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Result, bail, ensure};
use demo::releases::{Defect, Recipe};
use tests::TestFleet;

pub(super) const HOSTS: usize = 3;
pub(super) const SERVICES: [&str; 2] = ["web", "worker"];

pub(super) struct Application {
    folder: PathBuf,
}

#[derive(Debug)]
pub(super) struct Start {
    pub(super) host: usize,
    pub(super) service: String,
    pub(super) release: String,
    pub(super) secret: String,
    is_running: bool,
}

/// All starts up to one moment, oldest first.
pub(super) struct Records {
    pub(super) starts: Vec<Start>,
}

impl Application {
    pub(super) fn new(folder: &Path) -> Self {
        Self { folder: folder.to_owned() }
    }

    pub(super) fn path(&self, release: &str) -> String {
        self.folder.join("pushed").join(release).display().to_string()
    }

    /// Writes a release, and returns its path. The `web` of a broken one exits at once.
    pub(super) fn write(&self, fixture: &TestFleet, name: &str, is_broken: bool) -> Result<String> {
        let file = self.folder.join("starts");
        let record = |service: &str| {
            format!("echo \"$DEPLOYINATOR_HOST {service} {name} $KEY $$\" >> '{}'", file.display())
        };
        let path = fixture.release(&Recipe {
            bad: is_broken.then_some(Defect::Exit),
            migrates: false,
            prelude: record("web"),
            ..Recipe::good(name)
        })?;

        let worker = Path::new(&path).join("bin/work");
        fs::write(&worker, format!("#!/bin/sh\n{}\nexec sleep 3600\n", record("worker")))?;
        fs::set_permissions(worker, fs::Permissions::from_mode(0o755))?;
        Ok(path)
    }

    pub(super) fn records(&self) -> Result<Records> {
        let mut starts = Vec::new();
        for line in fs::read_to_string(self.folder.join("starts"))?.lines() {
            let [host, service, release, secret, pid] = Vec::from_iter(line.split(' '))[..] else {
                bail!("invalid record: {line}");
            };
            // The folder tells the process from a later one with its pid.
            let folder = fs::read_link(format!("/proc/{pid}/cwd"));
            starts.push(Start {
                host: host.trim_start_matches('h').parse::<usize>()? - 1,
                service: service.to_owned(),
                release: release.to_owned(),
                secret: secret.to_owned(),
                is_running: folder.is_ok_and(|folder| folder.starts_with(&self.folder)),
            });
        }
        Ok(Records { starts })
    }
}

impl Start {
    pub(super) fn is_of(&self, host: usize, service: &str) -> bool {
        self.host == host && self.service == service
    }
}

impl Records {
    pub(super) fn since(&self, earlier: &Self) -> &[Start] {
        &self.starts[earlier.starts.len()..]
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Start> {
        self.starts.iter().filter(|start| start.is_running)
    }

    /// The release that all processes run, if they agree.
    pub(super) fn common_release(&self) -> Option<&str> {
        let release = &self.running().next()?.release;
        self.running().all(|start| start.release == *release).then_some(release)
    }

    /// Checks that each service runs once on every host, with one release and one secret.
    pub(super) fn check_uniform(&self) -> Result<()> {
        for service in SERVICES {
            let running = Vec::from_iter(self.running().filter(|start| start.service == service));
            let is_uniform = running.len() == HOSTS
                && running.iter().all(|start| {
                    start.release == running[0].release && start.secret == running[0].secret
                });
            ensure!(is_uniform, "the fleet has settled with {running:#?}");
        }
        Ok(())
    }
}
