//! Says what runs after a failed rollout, and whether its migration ran.

use std::collections::BTreeMap;

use api::v1::{MigrationWord, Probation, Release, ServiceStatus, StatusResponse};

use super::{Printer, join_truncated, short};

const MAX_LISTED_HOSTS: usize = 4;

impl Printer {
    /// `status` has the rollout's services, as they are at its end.
    pub(crate) fn record_aftermath(&mut self, status: &StatusResponse) {
        if !self.deploy.events.is_brief || status.stale || status.services.is_empty() {
            return;
        }

        let mut parts = states(status);
        let is_recorded = |release: &Release| {
            status.services.iter().flat_map(|it| &it.migrations).any(|it| it.release == release.id)
        };
        let is_pending =
            self.deploy.target.as_ref().is_some_and(|it| it.migrates && !is_recorded(it));
        parts.extend(match self.deploy.events.migration {
            Some(MigrationWord::Succeeded) => Some("the migration ran, and is not undone".into()),
            Some(MigrationWord::Failed) => Some("the migration failed".into()),
            _ => is_pending.then(|| "the migration did not run".into()),
        });
        self.deploy.aftermath = Some(parts.join("; "));
        self.erase_live_view();
    }
}

/// One clause for each service, or one for their application if they agree.
fn states(status: &StatusResponse) -> Vec<String> {
    let common = state(&status.services[0]);
    if let [application] = &status.applications()[..]
        && let Some(name) = application.name
        && status.services.len() > 1
        && status.services.iter().all(|it| state(it) == common)
    {
        return vec![format!("{name} {common}")];
    }
    status.services.iter().map(|it| format!("{} {}", it.service, state(it))).collect()
}

fn state(service: &ServiceStatus) -> String {
    // After a failed probation, the completed release is one that has come back.
    let has_gone_back = service.probation.as_ref().is_some_and(Probation::has_failed);
    let is_previous = |release: &Release| {
        !has_gone_back && service.completed.as_ref().is_some_and(|it| it.id == release.id)
    };
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for host in service.hosts.iter().filter(|it| it.is_included()) {
        let state = match host.answering() {
            _ if host.silent_ms.is_some() => "is unreachable".to_owned(),
            _ if host.is_crash_looping() => "keeps crashing".to_owned(),
            Some(release) if host.serves() => {
                let verb = if is_previous(release) { "still runs" } else { "runs" };
                format!("{verb} {}", short(&release.id))
            }
            _ => "is out of service".to_owned(),
        };
        groups.entry(state).or_default().push(&host.host);
    }

    if groups.len() < 2 {
        return groups.into_keys().next().unwrap_or_else(|| "has no host in the rollout".into());
    }
    let clauses = groups
        .iter()
        .map(|(state, hosts)| format!("{state} on {}", join_truncated(hosts, MAX_LISTED_HOSTS)));
    clauses.collect::<Vec<_>>().join(", and ")
}
