//! Operators change secrets, and hosts fetch them. Values are not simulated: some host always has them.

use model::{
    Release,
    fleet::{Act, Report, Request, SecretsChange, SecretsGrant},
    secrets::Held,
};

use super::{From, World};
use crate::{HostNo, ServiceNo};

/// A batch whose id ends with this digit has a wrong value.
const WRONG: char = '1';

impl World {
    pub(super) fn set_secret(&mut self, services: &[ServiceNo], stage: bool, wrong: bool) {
        for &service in services {
            self.ask(
                service,
                Request::GrantSecrets(SecretsGrant { future_hosts: true, ..Default::default() }),
            );
        }
        let batch = u128::from(self.people) << 4 | u128::from(wrong);
        let change = SecretsChange {
            also: services[1..].iter().map(|other| self.services[*other].clone()).collect(),
            set: Some((batch.into(), [format!("KEY{}", self.people % 3)].into())),
            stage,
            ..Default::default()
        };
        self.ask(services[0], Request::ChangeSecrets(change));
    }

    /// A host that is in contact with the leader stores the versions that it is assigned, and reports them.
    pub(super) fn fetch_secrets(&mut self, host: HostNo) {
        let name = self.hosts[host].name.clone();
        for number in (0..self.services.len()).filter(|_| self.is_meant(host)).collect::<Vec<_>>() {
            let service = self.services[number].clone();
            let here = self.fleet.hosts[&name].services.get(&service);
            let Some((here, known)) = here.zip(self.fleet.services.get(&service)) else { continue };
            let versions = known.secrets.versions.iter().map(|version| version.id).collect();
            let held = Held { versions, ..Held::default() };
            if known.secrets.is_granted(&name) && self.hosts[host].full == 0 && here.secrets != held {
                self.hosts[host].disks[number].secrets.extend(&held.versions);
                self.submit(
                    host,
                    From::Nobody,
                    Act::Report { host: name.clone(), service, report: Report::Secrets(held) },
                );
            }
        }
    }

    /// Whether the release runs with a wrong value that is on trial. One that a push applies counts as right for that release.
    pub(crate) fn has_wrong_secret(&self, service: ServiceNo, release: &Release) -> bool {
        self.fleet.services.get(&self.services[service]).is_some_and(|known| {
            let is_trial =
                known.active().is_some_and(|it| it.changes_secrets() && it.target.as_ref() == Some(release));
            let edits = known.secrets.edits_of(release.secrets);
            is_trial && edits.into_values().flatten().any(|entry| String::from(entry.batch).ends_with(WRONG))
        })
    }
}
