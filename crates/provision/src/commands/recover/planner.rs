//! Decides the steps of a recovery, without I/O.

use std::collections::BTreeSet;

use api::{Failure, v1::Notice};
use model::{HostId, ServiceName, fleet::since};

use super::{
    Options,
    plan::{Plan, Step, check_lost, choice, discarded_log, refuse_two_clusters},
    rebuild, refuse,
    survey::{BanList, Survey, Surveyed, View},
};
use crate::{inspect::facts::version_number, join};

pub(super) const CA_HINT: &str = "if you have a copy of the fleet's current folder: `deployinator fleets add NAME --from FOLDER`. \
     Otherwise add `--replace-ca`; everyone else then needs a new certificate";

struct Planner<'a> {
    survey: &'a Survey,
    args: &'a Options,
    /// The host whose view of the cluster counts.
    reference: &'a Surveyed,
    view: View,
    plan: Plan,
}

impl Plan {
    pub(super) fn new(survey: &Survey, args: &Options) -> Result<Self, Failure> {
        let (bare, hosts): (Vec<_>, Vec<_>) = survey.hosts.iter().partition(|it| it.host.is_new());
        if rebuild::is_needed(survey, args) {
            return rebuild::plan(survey, args);
        }
        let names = crate::join(hosts.iter().map(|it| &it.name));
        if args.from.is_some() {
            let text =
                format!("{names} still has an agent's state, which may be newer than the backup");
            let next = "a backup is only for a fleet that has lost all hosts. If you have just recovered from it, nothing is left to do. To repair these hosts, omit --from";
            return refuse(text, next);
        }
        if let Some(new) = bare.first() {
            let cause =
                format!("it is not set up, and the fleet still has hosts that answer: {names}");
            let next =
                format!("omit it, and add it afterwards: `deployinator setup {}`", new.host.ssh);
            return Err(new.host.refusal(&cause, &next));
        }

        let ca = survey.ca.as_deref();
        let lacks_ca =
            survey.local.pending_ca.is_some() || hosts.iter().all(|it| it.host.is_foreign(ca));
        let replaces_ca = args.replace_ca && (lacks_ca || !survey.can_certify);
        if survey.local.pending_ca.is_some() && !replaces_ca {
            return refuse("the replacement of the CA is unfinished", "add `--replace-ca`");
        }
        let is_saved_otherwise = hosts.iter().all(|it| {
            it.host.facts.saved_as.as_ref().is_some_and(|name| name != survey.fleet.as_str())
        });
        if lacks_ca && (!replaces_ca || (is_saved_otherwise && survey.local.pending_ca.is_none())) {
            return Err(hosts[0].host.foreign_refusal(&survey.fleet, CA_HINT));
        }

        let trusted = hosts.iter().copied().filter(|it| replaces_ca || !it.host.is_foreign(ca));
        let reference = choose_reference(
            &trusted.filter(|it| !survey.record.is_returning(&it.host)).collect::<Vec<_>>(),
            args,
        )?;
        let view = reference.agent.view.clone().unwrap_or_default();
        let mut plan = Self { ca: survey.ca.clone(), ..Self::default() };
        plan.steps.extend(replaces_ca.then_some(Step::ReplaceCa));
        if let Some(resolution) = &survey.resolution {
            plan.steps.insert(Step::KeepRecord(resolution.host.clone()));
            plan.notes
                .extend(resolution.changes.iter().map(|it| format!("the record changes: {it}")));
            plan.kept_record = Some(survey.record.clone());
        }
        if let Some(stale) = &view.stale {
            plan.steps.extend(discarded_log(stale, args)?.map(Step::DiscardLog));
        }

        let mut planner = Planner { survey, args, reference, view, plan };
        for host in hosts {
            planner.plan_host(host, replaces_ca)?;
        }
        if let Some(name) = survey.still_heard(&args.lost) {
            return refuse(
                format!("{name} is named as lost, but the leader still hears it"),
                "power it off; or name a login that works, as USER@HOST",
            );
        }
        planner.plan_lost()?;
        planner.plan_sites()?;
        planner.finish(replaces_ca)
    }
}

fn choose_reference<'a>(hosts: &[&'a Surveyed], args: &Options) -> Result<&'a Surveyed, Failure> {
    let Some(best) =
        hosts.iter().max_by_key(|it| (it.has_majority(), !it.agent.log.0.is_null(), it.rank()))
    else {
        return refuse(
            "only hosts that were removed from the fleet answer",
            "start another host; or power these off too, and name a new one",
        );
    };
    let mut leading = hosts.iter().filter(|it| it.has_majority());
    let Some(rival) =
        leading.clone().find(|it| it.agent.forming.cluster() != best.agent.forming.cluster())
    else {
        return Ok(best);
    };
    match leading.find(|it| Some(&it.name) == args.keep.as_ref()) {
        Some(kept) => Ok(kept),
        None => refuse_two_clusters(rival, best),
    }
}

impl Planner<'_> {
    fn plan_host(&mut self, surveyed: &Surveyed, replaces_ca: bool) -> Result<(), Failure> {
        let Surveyed { name, host, agent } = surveyed;
        let has_majority = self.reference.has_majority();
        let is_member = self.view.hosts.iter().any(|it| it.host == *name);
        let is_named = self.args.hosts.contains(&host.ssh);
        let has_other_ca = !replaces_ca && host.is_foreign(self.survey.ca.as_deref());
        let is_elsewhere =
            agent.forming.cluster().is_some_and(|it| it.as_str() != self.view.cluster);
        let ancestors = &self.reference.agent.forming.predecessors;
        let has_own_history = has_majority
            && is_elsewhere
            && agent.forming.cluster().is_some_and(|it| !ancestors.contains(it));
        let is_second_cluster = is_elsewhere && surveyed.has_majority();
        let mut lagging = self.reference.agent.status.hosts_with_notice(Notice::LAGGING);
        // It may have the only intact log, so the user must choose another one.
        let replaces_log =
            is_named && self.args.keep.is_some() && lagging.any(|it| it == name.as_str());
        let has_left = has_other_ca
            || replaces_log
            || self.survey.record.is_returning(host)
            || (has_majority && !is_member)
            || has_own_history
            || is_second_cluster;

        if has_other_ca && !self.was_ours(surveyed) {
            // The address of a lost host may now belong to another fleet.
            if !is_named && (self.args.lost.contains(name) || !is_member) {
                return Ok(());
            }
            return Err(host.foreign_refusal(
                &self.survey.fleet,
                "nothing shows that it was in this fleet: leave it out, or reinstall it",
            ));
        }
        if self.args.lost.contains(name) {
            return Err(host.refusal(
                "it is named as lost, but answers",
                "power it off; or to repair it, take it out of --lost",
            ));
        }

        // An unfinished replacement records only the hosts that it has reached.
        let was_skipped = replaces_ca
            && self.survey.local.host(name).is_none()
            && host.facts.ca != self.survey.hosts[0].host.facts.ca;
        if (has_left || was_skipped) && !is_named {
            let advice = format!(
                "power it off; or if you trust it, take it back: `deployinator recover {}`",
                host.ssh
            );
            if is_member || is_second_cluster {
                return Err(host.refusal(
                    "it was removed, or has another CA or cluster, and may serve old data",
                    &advice,
                ));
            }
            self.plan.notes.push(format!("{name} has left the fleet, but still runs: {advice}"));
            return Ok(());
        }
        self.check_usable(surveyed, !is_named && (replaces_ca || agent.is_expired))?;

        let was_reset = self.reference.agent.log.was_reset(surveyed);
        let is_detached = has_left && (has_other_ca || is_elsewhere || was_reset || replaces_log);
        if is_detached && has_majority {
            self.check_discard(surveyed, has_own_history)?;
        }

        let steps = &mut self.plan.steps;
        if has_other_ca || (agent.is_expired && !replaces_ca) {
            steps.insert(Step::Certify(name.clone()));
        }
        if has_left {
            if replaces_ca || !has_majority || self.reference.agent.bans.is_none() {
                return Err(host.refusal(
                    "it can return only to a working fleet, and may serve old data meanwhile",
                    "power it off, and first recover the fleet without it",
                ));
            }
            if is_detached {
                steps.extend([Step::Detach(name.clone()), Step::SetLogAside(name.clone())]);
            }
            steps.insert(Step::TakeBack(name.clone()));
            self.plan.returning.push(surveyed.clone());
            if host.facts.record.is_none() {
                let people =
                    join(host.facts.files.settings().iter().flat_map(|it| it.people.keys()));
                self.plan.notes.push(format!("{name} has no record, so it keeps its own settings and sites, and the roles of {people}"));
            }
        } else {
            steps.extend(agent.view.is_none().then(|| Step::Start(name.clone())));
            steps.extend((agent.view.is_none() || was_reset).then_some(Step::Rejoin));
            let [own, current] = [host, &self.reference.host]
                .map(|it| it.facts.version.as_deref().and_then(version_number));
            if agent.view.is_none() && own < current {
                self.plan.notes.push(format!("the agent of {name} may be too old to start in this fleet. First run `deployinator hosts upgrade --host {name}`"));
            }
            let caddy = &host.facts.caddy;
            let is_down =
                !caddy.is_running && caddy.imports_sites() && caddy.sites().next().is_some();
            steps.extend(is_down.then(|| Step::StartCaddy(name.clone())));
            let record = &self.survey.record;
            if record.is_outdated(host)
                || record.served_sites().any(|it| it.lagging.contains_key(name))
            {
                steps.insert(Step::Update(name.clone()));
                self.plan.installs_caddy |= caddy.version.is_none()
                    && record.served_sites().any(|it| it.fronts.contains(name));
            }
            self.plan.survivors.push(surveyed.clone());
        }

        // A member may be named only for its login.
        let wants_grants = is_named
            && !replaces_ca
            && !self.survey.local.hosts.is_empty()
            && (self.knows_revocations() || !self.survey.recorded_names().contains(name));
        if has_left || wants_grants {
            self.plan_grants(surveyed, is_detached);
        }
        self.plan_pending_grants(name);
        Ok(())
    }

    /// Only the user can give up a history that the reference does not continue.
    fn check_discard(&self, loser: &Surveyed, has_own_history: bool) -> Result<(), Failure> {
        let kept = self.survey.hosts.iter().find(|it| Some(&it.name) == self.args.keep.as_ref());
        let Some(kept) = kept else {
            return if has_own_history {
                refuse_two_clusters(loser, self.reference)
            } else {
                Ok(())
            };
        };
        if kept.name == loser.name
            || kept.agent.forming.cluster() != self.reference.agent.forming.cluster()
        {
            let next = format!(
                "start the agents of its cluster, or see \"Rebuilt twice\" in the manual's page on recovery. To discard its history: `--keep {}`",
                self.reference.name
            );
            return Err(kept.host.refusal(
                "its history cannot be kept: it has left the fleet, or has no majority",
                &next,
            ));
        }
        Ok(())
    }

    fn knows_revocations(&self) -> bool {
        let agent = &self.reference.agent;
        agent.status.fleet_level >= since::REVOCATIONS && !agent.log.0.is_null()
    }

    /// The grants that an interrupted run has left.
    fn plan_pending_grants(&mut self, name: &HostId) {
        for (_, service) in self.survey.local.pending_grants.iter().filter(|it| it.0 == *name) {
            let is_planned = self.plan.steps.iter().any(|it| matches!(it, Step::Grant { host, service: own, .. } if host == name && own == service));
            if self.knows_revocations() {
                self.plan_grant(name, service.clone(), true);
            } else if !is_planned {
                self.plan.notes.push(format!("an earlier run may have left {name} without secrets. If it should have them: `deployinator secrets grant {name} --service {service}`"));
            }
        }
    }

    /// A working cluster overrules its hosts' copies, which may have bans that were lifted.
    fn ban_lists(&self, subject: &HostId) -> Vec<&BanList> {
        let reference = self.reference;
        let current = reference.agent.bans.as_ref().filter(|_| reference.has_majority());
        let mut lists = Vec::from_iter(current);
        for it in &self.survey.hosts {
            let is_ours = it.host.facts.ca == reference.host.facts.ca || self.was_ours(it);
            let is_overruled = current.is_some()
                && (it.name == *subject
                    || it.agent.forming.cluster() == reference.agent.forming.cluster());
            if is_ours && !is_overruled {
                lists.extend(it.agent.bans.iter().chain(&it.agent.stored_bans));
            }
        }
        lists
    }

    /// Whether a host with another CA was in this fleet. Two fleets may have the same name, and
    /// one that was restored from the other's backup also has its predecessors.
    fn was_ours(&self, Surveyed { host, agent, .. }: &Surveyed) -> bool {
        let ours = &self.reference.agent.forming;
        let is_ancestor = agent
            .forming
            .cluster()
            .is_some_and(|it| ours.cluster() == Some(it) || ours.predecessors.contains(it));
        let lists_member = matches!(host.facts.files.settings().map(|it| it.inventory), Ok(config::Inventory::Static { hosts })
            if hosts.iter().any(|listed| self.view.hosts.iter().any(|it| it.address == listed.address.to_string())));
        let has_former_ca = self.survey.former_cas.iter().any(|ca| !host.is_foreign(Some(ca)));

        host.facts.saved_as.as_ref().is_none_or(|it| it == self.survey.fleet.as_str())
            && host.facts.fleet() == self.reference.host.facts.fleet()
            && (has_former_ca || (is_ancestor && lists_member))
    }

    fn check_usable(
        &self,
        Surveyed { name, host, agent }: &Surveyed,
        gets_key_unnamed: bool,
    ) -> Result<(), Failure> {
        let lists = self.ban_lists(name);
        let mut bans = lists.iter().flat_map(|it| &it.bans);
        let is_banned = bans.any(|ban| match ban.kind.as_str() {
            "host" => ban.name == name.as_str(),
            kind => kind == "key" && agent.keys.contains(&ban.name),
        });
        let address = host.facts.files.address().map(|it| it.to_string());
        let mut members = self.view.hosts.iter();
        // During a move, the cluster still lists the old address.
        let has_namesake = !self.survey.local.moving.contains(name)
            && members.any(|it| it.host == *name && Some(&it.address) != address.as_ref());

        let (cause, next) = if is_banned {
            (
                "it is banned",
                "power it off, and name it only with --lost; see `deployinator ban list`",
            )
        } else if gets_key_unnamed && lists.is_empty() {
            (
                "it needs a new key, but no host knows the fleet's bans",
                "if you trust it, name it as USER@HOST, before any option",
            )
        } else if agent.is_disk_full {
            ("the disk of its state directory is full", "free some space there")
        } else if self.plan.has(name) || (has_namesake && self.reference.has_majority()) {
            (
                "the fleet has another host of that name",
                "name each host once, and reinstall one that was replaced",
            )
        } else {
            return Ok(());
        };
        Err(host.refusal(cause, next))
    }

    fn plan_grants(&mut self, Surveyed { name, host, .. }: &Surveyed, loses_grants: bool) {
        for service in host.facts.files.service_names() {
            self.plan_grant(name, service, loses_grants);
        }
    }

    fn plan_grant(&mut self, name: &HostId, service: ServiceName, loses_grants: bool) {
        let cluster = &self.reference.agent;
        let found = cluster.secrets.iter().find(|it| it.in_use && it.service == service.as_str());
        let Some(found) = found else { return };
        let is_granted = found.hosts.iter().any(|it| it.granted && it.host == name.as_str());
        if (loses_grants || !is_granted) && !cluster.log.may_be_revoked(name, &service) {
            let secrets = join(found.secrets.iter().map(|it| &it.name).collect::<BTreeSet<_>>());
            self.plan.steps.insert(Step::Grant { host: name.clone(), service, secrets });
        }
    }

    fn plan_lost(&mut self) -> Result<(), Failure> {
        let has_majority = self.reference.has_majority();
        let mut members: BTreeSet<HostId> =
            self.view.hosts.iter().map(|it| it.host.clone()).collect();
        if !has_majority {
            self.plan.steps.insert(Step::RestoreMajority);
            members.extend(self.survey.silent.keys().cloned());
        }

        members.retain(|name| !self.plan.has(name));
        let mut absent = Vec::new();
        for name in members {
            let is_heard = has_majority && !self.view.silent.contains(&name);
            if is_heard
                && !self.args.lost.contains(&name)
                && !self.survey.recorded_names().contains(&name)
            {
                self.plan.notes.push(format!("{name} is in the cluster, but not in the fleet's record. If you trust it: `deployinator recover USER@{name}`"));
            } else {
                absent.push(name);
            }
        }
        check_lost(self.survey, self.args, absent.iter())?;
        if self.reference.agent.status.fleet_level >= since::LOST_HOSTS {
            let is_unmarked =
                |name: &&HostId| !absent.contains(name) && !self.view.lost.contains(name);
            self.plan
                .steps
                .extend(self.args.lost.iter().filter(is_unmarked).cloned().map(Step::KeepOut));
        }
        self.plan.steps.extend(absent.into_iter().map(Step::Remove));
        Ok(())
    }

    fn plan_sites(&mut self) -> Result<(), Failure> {
        let names: Vec<HostId> = self.plan.hosts().map(|it| it.name.clone()).collect();
        let front = self.args.front.as_ref().or(names.first().filter(|_| names.len() == 1));
        if self.args.front.is_some()
            && self.survey.record.services.values().all(|it| it.active_site().is_none())
        {
            return refuse(
                "no site is stored, so --front has nothing to move",
                "omit --front; then run `deployinator setup --service NAME --domain DOMAIN --install`, with any `--directives FILE` that the site had",
            );
        }
        self.note_unrecorded_sites();
        for (name, service) in &self.survey.record.services {
            let Some(site) = service.active_site() else { continue };
            let urls = site.options.urls();
            let record = &self.survey.record;
            if self.plan.hosts().any(|it| record.merged_site(&it.host, name).is_some())
                || self.plan.returning.iter().any(|it| it.host.facts.caddy.site(name).is_some())
            {
                let dropped = site.fronts.iter().filter(|it| !names.contains(it));
                self.plan.notes.extend(
                    dropped.map(|it| format!("stop sending the visitors of {urls} to {it}")),
                );
            } else if service.hosts.iter().any(|it| names.contains(it)) {
                let Some(front) = front.filter(|it| names.contains(it)) else {
                    let next = format!("add `--front NAME`, with one of these: {}", join(&names));
                    return refuse(format!("{urls} has no front host left"), &next);
                };
                self.plan.steps.insert(Step::MoveSite { urls, front: front.clone() });
                self.plan.spare_front = Some(front.clone());
                self.plan.installs_caddy = true;
            }
        }
        Ok(())
    }

    /// In a fleet of an earlier release, only a site's front hosts know its options.
    fn note_unrecorded_sites(&mut self) {
        let mut notes = BTreeSet::new();
        for files in self.plan.hosts().map(|it| &it.host.facts.files) {
            for name in files.service_names() {
                if !files.has_site(&name) || self.survey.record.site(&name).is_some() {
                    continue;
                }
                if !self.plan.hosts().any(|it| it.host.facts.caddy.site(&name).is_some()) {
                    notes.insert(format!("the site of {name} is lost with its front host, including any password. It stays down until you set it up again"));
                } else if self.plan.steps.is_empty() {
                    notes.insert(format!("only its front hosts know the site of {name}. Record it on all hosts: `deployinator setup`"));
                }
            }
        }
        self.plan.notes.extend(notes);
    }

    fn finish(self, replaces_ca: bool) -> Result<Plan, Failure> {
        let Self { survey, args, reference, view, mut plan } = self;
        plan.steps.extend((survey.is_own_expired && !replaces_ca).then_some(Step::RenewOwn));
        if !survey.can_certify
            && plan.steps.iter().any(|it| matches!(it, Step::RenewOwn | Step::Certify(_)))
        {
            return refuse(
                "new certificates are needed, but the CA has expired, or its key is not on this machine",
                CA_HINT,
            );
        }

        plan.check_certificates(&reference.agent.status);

        // Applying the record waits for all hosts, so it also reports one that is cut off.
        let is_unfinished = survey.local.is_recovering
            || !survey.local.moving.is_empty()
            || plan.hosts().any(|it| it.host.facts.caddy.is_reload_due)
            || !survey.local.pending_grants.is_empty()
            || survey.recorded_names() != plan.hosts().map(|it| it.name.clone()).collect()
            || plan
                .hosts()
                .any(|it| it.host.facts.is_refresh_due || view.silent.contains(&it.name));
        if is_unfinished || !plan.steps.is_empty() {
            plan.steps.insert(Step::ApplyRecord);
        }
        plan.steps.extend(choice(&reference.agent.status, args)?);
        plan.check_bystanders(&reference.agent.status)?;
        Ok(plan)
    }
}
