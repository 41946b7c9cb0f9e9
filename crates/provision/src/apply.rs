//! Carries out a plan.

pub mod certificates;
pub(crate) mod edits;
pub(crate) mod issuance;
pub(crate) mod packages;
pub mod programs;
pub mod reload;
pub(crate) mod sites;

use std::{collections::BTreeSet, time::Duration};

use api::Failure;
use model::{HostId, ServiceName};
use tokio::time::sleep;

use self::certificates::{replace_key, trust};
use crate::{
    Request, Session,
    change::Change,
    check::readiness,
    failures::with_note,
    import::store::SITES_FILE,
    incomplete, join,
    local::{CERTIFICATE_DAYS, RecordedHost},
    options::Setup,
    plan::{Edit, summary},
    record::{
        FleetRecord, Origin,
        files::{TLS_DIR, install_system_files},
    },
    session::cluster,
    ssh::Fault,
    unchanged,
};

/// A host remembers a balancer's health checks for 8 s. The checks of Caddy's previous
/// configuration did not say which port they were for, and prevent a blue-green update until the
/// host has forgotten them.
const OLD_CHECKS_EXPIRY: Duration = Duration::from_secs(9);

impl Change {
    /// Returns the warnings about closed ports.
    pub async fn apply(&mut self, session: &mut Session) -> Result<Vec<String>, Failure> {
        self.begin(session).await?;
        self.finish(session).await?;
        self.verify(session).await.map_err(incomplete)?;
        Ok(self.planner.findings.closed_ports.clone())
    }

    /// The first step of [`Self::apply`], for a command that has steps of its own before `finish`.
    pub async fn begin(&mut self, session: &Session) -> Result<(), Failure> {
        let transaction = &mut self.planner.transaction;
        transaction.begin(session).map_err(unchanged)?;
        if session.members.is_ok() {
            if transaction.has_gone_back() {
                session.restore_bans(&transaction.record).await.map_err(unchanged)?;
            } else {
                session.remember_limits().await;
            }
        }
        Ok(())
    }

    /// Writes one host ahead of Caddy and the others. With `reloads`, its agent reads even
    /// unchanged files again.
    pub fn write_host(
        &mut self,
        session: &Session,
        name: &HostId,
        reloads: bool,
    ) -> Result<(), Failure> {
        for edit in self.plan.hosts.iter_mut().filter(|edit| edit.host.name() == *name) {
            edit.host.facts.is_refresh_due |= reloads;
            edit.write(session).map_err(incomplete)?;
            edit.is_written = true;
        }
        Ok(())
    }

    /// Writes the remaining files, and then the record.
    pub async fn finish(&mut self, session: &mut Session) -> Result<(), Failure> {
        self.write(session, false).map_err(incomplete)?;
        let changed = self.edits().iter().filter(|it| it.is_change() && it.host.facts.is_running);
        let settings: Vec<_> = changed.map(|edit| &edit.settings).collect();
        if session.members.is_ok() && !settings.is_empty() {
            session.connect().await?;
            cluster::wait(session, &settings).await?;
        }
        if session.members.is_ok() && self.planner.transaction.has_gone_back() {
            session.restore_policies(&self.plan.record, None).await.map_err(incomplete)?;
        }

        if self.plan.covers_fleet {
            for gap in readiness::sites_without_front(&self.plan.record) {
                session.warn(&format!("{}; {}", gap.text, gap.next.unwrap_or_default()));
            }
        }
        self.commit(session)
    }

    /// Returns the summary's lines about the sites' features.
    pub(crate) fn write(
        &self,
        session: &mut Session,
        starts_agents: bool,
    ) -> Result<BTreeSet<String>, Failure> {
        let Self { plan, planner } = self;
        let edits = &plan.hosts;
        for host in plan.fleet_hosts() {
            session.progress(&summary::installing(host));
            install_prerequisites(session, host)?;
        }
        let unchecked = edits.iter().filter(|it| starts_agents || !it.setup.accounts.is_empty());
        edits::check(session, unchecked)?;
        // Caddy goes first: if it rejects a site, no host waits for its health checks.
        let mut features = BTreeSet::new();
        for front in &plan.fronts {
            features.extend(sites::apply(session, front)?);
        }

        for edit in plan.fleet_hosts() {
            announce_sites(session, edit, &plan.record)?;
        }

        // Record the new services first: once the hosts have their files, a resumed run could not
        // tell that they are new.
        session.local.record.pending_policies.extend(plan.fast.iter().cloned());
        session.local.record.pending_probations.extend(plan.probation.iter().cloned());
        record_grants(session, edits, &planner.args)?;
        for edit in edits.iter().filter(|edit| edit.host.is_new()) {
            edit.write(session)?;
        }
        // Record the hosts before any agent starts, because a later run must know every host that
        // may be in a cluster.
        if !plan.fleet_hosts().is_empty() {
            let hosts = edits.iter().map(|host| recorded_host(session, host)).collect();
            session.local.save_hosts(hosts, &session.extra_agents)?;
        }

        let mut changed = Vec::new();
        for edit in edits {
            let host = &edit.host;
            if edit.is_change() && !host.is_new() {
                edit.write(session).map_err(|failure| {
                    if changed.is_empty() {
                        return failure;
                    }
                    with_note(failure, &format!("these keep the new one: {}", join(&changed)))
                })?;
                changed.push(host.name());
            }
            if starts_agents && !host.facts.is_running {
                session.progress(&format!("{}: starting the agent", host.name()));
                session.run(&host.ssh, "start the agent", &[Request::Activate])?;
            }
        }
        Ok(features)
    }

    pub(crate) fn commit(&mut self, session: &Session) -> Result<(), Failure> {
        let transaction = &mut self.planner.transaction;
        transaction.record = self.plan.record.clone();
        let updated = self.plan.fleet_hosts();
        transaction.outdated.retain(|name| updated.iter().all(|it| it.host.name() != *name));
        let serial = self.planner.file.as_ref().and_then(|file| file.serial.as_ref());
        let origin =
            serial.map(|it| Origin { admin: session.local.own_admin(), serial: *it.get_ref() });
        transaction.commit(session, origin).map_err(incomplete)
    }

    /// Checks that the sites serve. Returns the summary's lines.
    pub async fn verify(&self, session: &Session) -> Result<Vec<String>, Failure> {
        let mut lines = Vec::new();
        for front in &self.plan.fronts {
            lines.extend(sites::verify(session, front).await?);
        }
        let existing = self.plan.fronts.iter().flat_map(|it| &it.sites).filter(|it| !it.is_new);
        let mut backends = existing.flat_map(|site| &site.backends);
        if backends.any(|backend| !backend.is_new && !backend.optional.is_empty()) {
            session.progress("waiting until the hosts count only Caddy's new checks");
            sleep(OLD_CHECKS_EXPIRY).await;
        }
        Ok(lines)
    }
}

/// Installs what the agent needs to check a configuration. None of it affects a running agent.
fn install_prerequisites(session: &Session, plan: &Edit) -> Result<(), Failure> {
    let host = &plan.host;
    if plan.setup.installs_runc {
        let next =
            "install runc there yourself, or omit `--install` if you deploy no container images";
        packages::install(session, host, &["runc"]).map_err(|error| error.or_next(next))?;
    }
    let mut requests = Vec::from_iter(host.needs_programs().then_some(Request::InstallPrograms));
    requests.extend(plan.setup.accounts.iter().map(|account| Request::AddAccount(account)));
    requests.extend(install_system_files(&host.missing_system_files()));
    if !requests.is_empty() {
        session.run(&host.ssh, "install", &requests)?;
    }
    if host.is_new() {
        let ca = session.local.authority()?;
        let place = (TLS_DIR, plan.settings.agent.advertise.ip());
        replace_key(session, host, place, CERTIFICATE_DAYS, Some(trust(ca.certificate())))?;
    }
    Ok(())
}

/// Gives a host the sites ahead of the record, which is saved last. By then the host may have
/// started a service, and its probe needs the domain.
fn announce_sites(session: &Session, edit: &Edit, record: &FleetRecord) -> Result<(), Failure> {
    let sites = record.sites_json();
    let known = edit.host.facts.record.as_ref().map(FleetRecord::sites_json);
    if !edit.is_change() && known.as_ref() == Some(&sites) {
        return Ok(());
    }
    let state = edit.after.state_dir();
    let file = Request::private(format!("{state}/{SITES_FILE}"), &sites);
    match session.run(&edit.host.ssh, "save the sites", &[Request::MakeFolder(state, 0o711), file])
    {
        // A full disk must not block the commands that free it.
        Err(error) if error.fault == Fault::Write => session.warn(&Failure::from(error).text),
        result => drop(result?),
    }
    Ok(())
}

fn recorded_host(session: &Session, plan: &Edit) -> RecordedHost {
    let name = plan.host.name();
    let address = plan.settings.agent.advertise;
    // Keep a recorded address even if the agent now listens on all interfaces: the user may have
    // widened `agent.listen` for another purpose.
    let keeps_address = plan.host.facts.ssh_address != Some(address.ip())
        && session.local.record.host(&name).is_some_and(|it| it.agent == address.to_string());
    let agent = match keeps_address && !plan.host.is_new() {
        true => address.to_string(),
        false => session.agent_address(&plan.host, &plan.settings),
    };
    RecordedHost { name, ssh: plan.host.ssh.clone(), agent }
}

/// Records the services that this run adds to the named hosts. Once their files are written, a
/// resumed run could not tell those from a service whose grant was revoked, or that a host has
/// declared by itself.
fn record_grants(session: &mut Session, plans: &[Edit], args: &Setup) -> Result<(), Failure> {
    for Edit { host, settings, .. } in
        plans.iter().filter(|plan| args.hosts.contains(&plan.host.ssh))
    {
        let known = host.facts.files.services();
        let is_added = |name: &&ServiceName| {
            host.is_new()
                || args.rebuild
                || ((args.file.is_some() || args.service.contains(name))
                    && !known.contains(name.as_str()))
        };
        let added =
            settings.services.keys().filter(is_added).map(|name| (host.name(), name.clone()));
        session.local.record.pending_grants.extend(added);
    }
    session.local.save()
}
