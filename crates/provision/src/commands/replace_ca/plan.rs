//! Decides whether the inspected hosts are one whole fleet, and what changes on each. It does no
//! I/O.

use std::collections::{BTreeMap, BTreeSet};

use api::Failure;
use model::{HostId, Role};
use serde::{Deserialize, de::IgnoredAny};

use crate::{
    collect_all,
    inspect::facts::Host,
    join,
    local::Record,
    options::ReplaceCa,
    plan::{Edit, edit::is_admin},
    record::files::{self, TLS_DIR},
};

const ONE_FLEET_HINT: &str = "name only the hosts of one fleet, and select it with `--fleet NAME`";

/// An inspected host, and its agent's view of the cluster.
pub(super) struct SurveyedHost {
    pub(super) host: Host,
    pub(super) view: Option<ClusterView>,
}

/// A part of the JSON of `cluster show`.
#[derive(Deserialize)]
pub(super) struct ClusterView {
    cluster: String,
    stale: Option<IgnoredAny>,
    hosts: Vec<Member>,
    voters: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    host: HostId,
}

pub struct Plan {
    /// The fleet's name on its hosts, and in its certificates.
    pub fleet: HostId,
    pub admin: HostId,
    /// The hosts of `--without` that are still in the cluster.
    pub skipped: BTreeSet<HostId>,
    /// One for each host, and at least one.
    pub(super) edits: Vec<Edit>,
    /// The cluster answers, and does not need the votes of the skipped hosts.
    pub(super) keeps_majority: bool,
}

impl Plan {
    pub(super) fn new(
        mut hosts: Vec<SurveyedHost>,
        args: &ReplaceCa,
        admin: HostId,
    ) -> Result<Self, Failure> {
        let current: Vec<&ClusterView> =
            hosts.iter().flat_map(|it| &it.view).filter(|it| it.stale.is_none()).collect();
        if current.iter().any(|view| view.cluster != current[0].cluster) {
            let owners =
                hosts.iter().map(|it| format!("{} in {}", it.host.ssh, it.host.describe_fleet()));
            let text = format!("the hosts are in different clusters: {}", join(owners));
            return Err(Failure::rejected(text, ONE_FLEET_HINT));
        }
        let has_majority = !current.is_empty();
        let keeps_majority = current.first().is_some_and(|ClusterView { voters, .. }| {
            2 * voters.iter().filter(|it| !args.without.contains(&it.host)).count() > voters.len()
        });
        let members: BTreeSet<HostId> = match has_majority {
            true => current.iter().flat_map(|view| &view.hosts).map(|it| it.host.clone()).collect(),
            false => hosts.iter().flat_map(SurveyedHost::known_hosts).collect(),
        };
        hosts.retain(|it| args.hosts.contains(&it.host.ssh) || members.contains(&it.host.name()));
        hosts.retain(|it| !args.without.contains(&it.host.name()));
        let edits = collect_all(hosts.into_iter().map(|it| edit(it.host, &admin)))?;
        let fleet = common_name(&edits)?;
        let absent =
            members.into_iter().filter(|name| edits.iter().all(|it| it.host.name() != *name));
        let (skipped, missing): (BTreeSet<_>, BTreeSet<_>) =
            absent.partition(|it| args.without.contains(it));
        if let Some(first) = missing.first() {
            let known = edits.iter().map(|it| it.host.ssh.to_string());
            let logins: Vec<String> =
                known.chain(missing.iter().map(|it| format!("root@{it}"))).collect();
            let text = format!(
                "fleet {fleet} also has {}, which would still trust the old CA",
                join(&missing)
            );
            let next = format!(
                "name every host: `deployinator ca replace {}`. If one is gone, add `--without {first}`",
                logins.join(" ")
            );
            return Err(Failure::rejected(text, &next));
        }
        Ok(Self { fleet, admin, keeps_majority, skipped, edits })
    }

    /// Refuses a folder on this machine that belongs to another fleet, or has a misleading name.
    pub(super) fn check_folder(
        &self,
        name: &HostId,
        record: &Record,
        ca: Option<&str>,
        is_named: bool,
    ) -> Result<(), Failure> {
        // One host is enough, because the others may have missed a new CA.
        let is_ours = self.edits.iter().any(|Edit { host, .. }| {
            !host.is_foreign(ca) || host.facts.saved_as.as_deref() == Some(name.as_str())
        });
        let saved = self.edits.iter().find(|edit| edit.host.facts.saved_as.is_some());
        if let Some(edit) = saved.filter(|_| !is_ours) {
            return Err(edit.host.foreign_refusal(name, ONE_FLEET_HINT));
        }

        let is_known = |Edit { host, .. }: &Edit| {
            !host.is_foreign(ca) || record.hosts.iter().any(|it| it.ssh == host.ssh)
        };
        let fits = match record.hosts.is_empty() {
            true => is_named || *name == self.fleet,
            false => self.edits.iter().any(is_known),
        };
        if fits {
            return Ok(());
        }
        let text = format!(
            "these hosts belong to a fleet named {}, which is not your fleet {name}",
            self.fleet
        );
        let other = if *name == self.fleet { "NAME" } else { self.fleet.as_str() };
        Err(Failure::rejected(text, &format!("name their fleet: `--fleet {other}`")))
    }

    pub fn hosts(&self) -> impl Iterator<Item = HostId> {
        self.edits.iter().map(|edit| edit.host.name())
    }

    /// The other people and jobs who sign in with a certificate.
    pub fn people(&self) -> BTreeMap<&str, Role> {
        let people = self.edits.iter().flat_map(|edit| &edit.settings.people);
        people
            .filter(|(name, it)| {
                *name != self.admin.as_str() && it.aws.is_none() && it.oidc.is_none()
            })
            .map(|(name, it)| (name.as_str(), it.role))
            .collect()
    }
}

impl SurveyedHost {
    /// Every host that may be in the cluster, as far as this one knows.
    fn known_hosts(&self) -> Vec<HostId> {
        let seen = self.view.iter().flat_map(|view| &view.hosts).map(|it| it.host.clone());
        seen.chain(self.host.facts.files.listed_hosts())
            .chain(self.host.facts.files.host())
            .collect()
    }
}

/// The name of the fleet. Two fleets may have the same one, so the hosts must also share a CA.
fn common_name(edits: &[Edit]) -> Result<HostId, Failure> {
    let Some(first) = edits.first() else {
        let next = "name all hosts of the fleet: `deployinator ca replace root@h1 root@h2`";
        return Err(Failure::usage("no host is named or reachable", next));
    };
    let name = &first.settings.cluster.name;
    let cas = first.host.facts.ca.as_deref().unwrap_or_default().trim();
    let mut seen = BTreeSet::new();
    for Edit { host, settings, .. } in edits {
        let shares_ca = cas
            .split_inclusive("-----END CERTIFICATE-----")
            .any(|ca| !host.is_foreign(Some(ca.trim())));
        // A host that an earlier run has skipped has only the old CA, so an entry in the inventory
        // is accepted too.
        let is_listed = matches!(&first.settings.inventory, config::Inventory::Static { hosts }
            if hosts.iter().any(|it| it.host == host.name() && it.address == settings.agent.advertise));
        if settings.cluster.name != *name || !(shares_ca || is_listed) {
            let cause = format!(
                "it belongs to {}, and is not in the fleet of {}",
                host.describe_fleet(),
                first.host.ssh
            );
            return Err(host.refusal(&cause, ONE_FLEET_HINT));
        }
        if !seen.insert(host.name()) {
            return Err(
                host.refusal(&format!("{} is named twice", host.name()), "name each host once")
            );
        }
    }
    name.as_str()
        .parse()
        .map_err(|_| first.host.refusal("no CA can have its cluster.name", ONE_FLEET_HINT))
}

/// The host's configuration, with the admin's role.
fn edit(host: Host, admin: &HostId) -> Result<Edit, Failure> {
    if host.is_new() {
        let next =
            format!("check its name. If it was reinstalled, add `--without {}`", host.name());
        return Err(host.refusal("it is not set up", &next));
    }
    let mut after = host.facts.files.clone();
    if after.value(&["transport", "tls"]) != Some(TLS_DIR.into())
        || after.value(&["transport", "ca"]).is_some()
    {
        let next = "replace the CA by hand, as the manual's page on access describes";
        return Err(host.refusal("its transport.tls or transport.ca is not from setup", next));
    }
    if !after.settings().is_ok_and(|settings| is_admin(&settings, admin.as_str())) {
        after.0.insert(
            files::person_file(admin),
            format!("[people]\n{}", files::first_admin_line(admin)),
        );
    }
    let edit = Edit::new(host, after, None)?;
    if !is_admin(&edit.settings, admin.as_str()) {
        let cause = format!("one of your files limits the rights of {admin}");
        return Err(edit.host.refusal(&cause, "choose another name: `--admin NAME`"));
    }
    Ok(edit)
}
