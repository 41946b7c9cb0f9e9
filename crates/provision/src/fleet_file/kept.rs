//! Lists what the fleet has and a file leaves out, with the command that removes it.

use super::{FleetFile, SiteTable, policy};
use crate::{join, record::FleetRecord};

impl FleetFile {
    pub(crate) fn kept(&self, record: &FleetRecord) -> Vec<String> {
        let Ok(fleet) = toml::from_str::<Self>(&record.to_fleet_file("")) else {
            return Vec::new();
        };
        let mut lines = Vec::new();
        for host in
            fleet.hosts.keys().filter(|it| !self.hosts.is_empty() && !self.hosts.contains_key(*it))
        {
            lines.push(format!("host {host}: `deployinator hosts uninstall {host}`"));
        }
        for file in fleet.file_names().difference(&self.file_names()) {
            lines.push(format!("file {file}: `deployinator hosts configure {file} --remove`"));
        }
        if record.disables_jobs && self.jobs.is_none() {
            lines.push("jobs = false: write jobs = true".to_owned());
        }
        // `setup` has chosen these, and the fleet needs them.
        let chosen = [".user", ".sources", ".port", ".beside", "store.kind", "access.unlisted"];
        for key in self
            .absent_settings(&fleet)
            .iter()
            .filter(|key| !chosen.iter().any(|it| key.ends_with(it)))
        {
            lines.push(match key.strip_prefix("people.").and_then(|it| it.strip_suffix(".role")) {
                Some(name) => {
                    format!("person {name}: `deployinator people remove {name} --reason WHY`")
                }
                None => format!("{key}: `deployinator setup --unset '{key}'`"),
            });
        }

        for (name, current) in &fleet.services {
            let Some(own) = self.services.get(name) else {
                lines.push(format!("service {name}: `deployinator remove {name}`"));
                continue;
            };
            for host in
                current.hosts.iter().filter(|it| !own.hosts.is_empty() && !own.hosts.contains(it))
            {
                lines.push(format!("{name} on {host}: `deployinator remove {name} --host {host}`"));
            }
            if let Some(site) = &current.site
                && (own.site.is_some() || !own.hosts.is_empty())
            {
                lines.extend(kept_in_site(name.as_str(), site, own.site.as_ref()));
            }
            for kind in policy::NAMED {
                let is_own = |name| {
                    own.policy
                        .iter()
                        .flat_map(|it| policy::named_tables(it, kind))
                        .any(|(it, _)| it == name)
                };
                let tables = current.policy.iter().flat_map(|it| policy::named_tables(it, kind));
                for (table, _) in tables.filter(|(name, _)| !is_own(*name)) {
                    lines.push(format!(
                        "{kind} {table} of {name}: `deployinator policy set FILE --service {name}`"
                    ));
                }
            }
        }
        lines
    }
}

fn kept_in_site(name: &str, current: &SiteTable, own: Option<&SiteTable>) -> Vec<String> {
    let Some(own) = own else {
        return vec![format!(
            "the site of {name}: `deployinator setup --service {name} --no-domain`"
        )];
    };
    let mut lines = Vec::new();
    let domains = join(&own.domains).replace(' ', "");
    for domain in
        current.domains.iter().filter(|it| !own.domains.is_empty() && !own.domains.contains(it))
    {
        lines.push(format!(
            "domain {domain}: `deployinator setup --service {name} --domain {domains}`"
        ));
    }
    for host in
        current.fronts.iter().filter(|it| !own.fronts.is_empty() && !own.fronts.contains(it))
    {
        lines.push(format!(
            "front host {host}: `deployinator setup --service {name} --no-front {host}`"
        ));
    }
    if current.hold.is_some_and(|hold| hold != crate::caddy::Hold::DEFAULT) && own.hold.is_none() {
        lines.push(format!(
            "the hold of {name}: `deployinator setup --service {name} --disable hold`"
        ));
    }
    if current.directives.is_some() && own.directives.is_none() {
        lines.push(format!(
            "the directives of {name}: `deployinator setup --service {name} --disable directives`"
        ));
    }
    lines
}
