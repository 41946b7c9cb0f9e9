//! Explains what a further host means for a service that keeps data on disk.

use api::v1::ServiceStatus;
use model::{HostId, Release, ServiceName};

use super::{Edit, Planner, checks::added_services};

impl Planner {
    pub(super) fn empty_folder_warnings(&self, plans: &[Edit]) -> Vec<String> {
        let mut warnings = Vec::new();
        for (host, name, status) in self.additions(plans) {
            if status.data_host.is_none()
                && let Some(folders) = undeclared_data(name, status)
            {
                warnings.push(format!(
                    "{host} will run {name} without the data in its persistent folders {folders}, because each host \
                     has its own. To keep {name} on one host, first push it with data = \"one-host\" or \"exclusive\" \
                     in deployinator.toml. If separate folders are intended, set data = \"per-host\""
                ));
            }
        }
        warnings
    }

    pub(super) fn standby_notes(&self, plans: &[Edit]) -> Vec<String> {
        let mut notes = Vec::new();
        for (host, name, status) in self.additions(plans) {
            let Some(owner) = status.data_host.as_ref().filter(|it| *it != host.as_str()) else {
                continue;
            };
            let command = match status.host(owner) {
                Some(_) => format!("`deployinator data move {name} --to {host}`"),
                None => format!(
                    "add {owner} again and move the data; or, if its disk is lost, `deployinator data restore {name} --from FILE --host {host}`"
                ),
            };
            notes.push(format!(
                "{host} stands by for {name}, whose data is on {owner}. To run it on {host} instead: {command}"
            ));
        }
        notes
    }

    /// The existing services that this run adds to each host.
    fn additions<'a>(
        &'a self,
        plans: &'a [Edit],
    ) -> impl Iterator<Item = (HostId, &'a ServiceName, &'a ServiceStatus)> {
        plans.iter().flat_map(|plan| {
            added_services(&plan.host, &plan.settings).filter_map(|(name, _)| {
                Some((plan.host.name(), name, self.status.service(name.as_str())?))
            })
        })
    }
}

fn undeclared_data(name: &ServiceName, status: &ServiceStatus) -> Option<String> {
    let targets = status.active.iter().flat_map(|rollout| &rollout.target);
    targets.chain(&status.completed).find_map(|release| {
        Release::try_from(release.clone()).ok()?.service(name)?.undeclared_data().cloned()
    })
}
