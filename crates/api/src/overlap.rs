//! The warnings about further copies of a service that has persistent folders.

use model::{
    Release, ServiceName, advice::SetPolicy, definition::DataMode, fleet::since, secrets::list,
};

use crate::v1::ServiceStatus;

impl ServiceStatus {
    /// Warns if `next` would start beside the running release, and no `data` key allows that.
    /// `beside` is the key of a policy that arrives with the release.
    #[must_use]
    pub fn overlap_warning(
        &self,
        next: &Release,
        beside: Option<bool>,
        level: u32,
    ) -> Option<String> {
        let service: ServiceName = self.service.parse().ok()?;
        let folders = next.service(&service)?.undeclared_data()?;
        let current = Release::try_from(self.completed.clone()?).ok()?;
        current.service(&service)?.persistent()?;

        let overlaps = self.has_second_port
            && self.stopped.is_none()
            && beside.or(self.effective_policy().beside).unwrap_or(true)
            && !current.is_exclusive(&service);
        let advice = if level < since::DATA_HOSTS {
            &format!("`{}` stops the old one first", SetPolicy::StopFirst(&self.service))
        } else {
            "In deployinator.toml, set data = \"exclusive\" to stop the old one first. If two processes are safe, as with \
             SQLite or uploads, set \"one-host\", or \"per-host\" for a separate folder on each host"
        };
        overlaps.then(|| {
            format!(
                "the old and the new process of {service} will both use the persistent folders {folders}, which can lose writes. \
                 {advice}"
            )
        })
    }

    /// Warns if `next` brings the first persistent folders to several hosts, without a `data` key.
    #[must_use]
    pub fn spread_warning(&self, next: &Release, level: u32) -> Option<String> {
        let service: ServiceName = self.service.parse().ok()?;
        let folders = next.service(&service)?.undeclared_data()?;
        if level < since::DATA_HOSTS
            || self.hosts.len() < 2
            || self.data_host.is_some()
            || self.has_folders()
        {
            return None;
        }
        Some(format!(
            "each host of {service} gets its own copy of the persistent folders {folders}, so writes are split between them. \
             In deployinator.toml, set data = \"one-host\" or \"exclusive\" to keep them on one host, or \"per-host\" if that is intended"
        ))
    }

    /// Warns if a push of `next` would start the service on hosts that stand by.
    #[must_use]
    pub fn standby_warning(&self, next: &Release) -> Option<String> {
        let service: ServiceName = self.service.parse().ok()?;
        let owner = self.data_host.as_ref()?;
        let hosts: Vec<_> =
            self.hosts.iter().filter(|it| it.stands_by).map(|it| &it.host).collect();
        if hosts.is_empty() || next.data_mode(&service) != Some(DataMode::PerHost) {
            return None;
        }
        Some(format!(
            "with data = \"per-host\", {service} also starts on {}, with empty or outdated folders. Its current data stays on {owner}",
            list(hosts)
        ))
    }
}
