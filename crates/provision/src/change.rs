//! One change of a fleet: inspect, import, edit, derive, check, confirm and apply.

use api::{Failure, v1::StatusResponse};
use model::HostId;

use crate::{
    Session,
    apply::{edits, programs::Programs},
    check, collect_all,
    import::store::Transaction,
    inspect::{Inspection, facts::Host},
    options::{Setup, SshArgs},
    plan::{Edit, Findings, Plan, Planner, https::Front},
    record::{
        FleetRecord,
        files::{INVENTORY_FILE, is_derived},
        view,
    },
};

/// The hosts that a change needs, and brings up to date.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// The selected hosts. It grows to the fleet if a site must follow them.
    Hosts,
    /// All hosts but those that are leaving, with their inventories and sites.
    Fleet { leaving: Vec<HostId> },
}

/// A checked and confirmed change.
pub struct Change {
    pub(crate) planner: Planner,
    pub(crate) plan: Plan,
}

impl Change {
    /// Changes no host. `edit` gets the imported record, and the names of the `selected` hosts.
    pub async fn prepare(
        session: &Session,
        ssh: &SshArgs,
        (selected, scope): (&[Host], Scope),
        edit: impl FnOnce(&mut FleetRecord, &[HostId]) -> Result<(), Failure>,
    ) -> Result<Self, Failure> {
        let mut inspection = Inspection::complete(session, selected.to_vec())?;
        let mut transaction = Transaction::open(session, &inspection.hosts)?;
        transaction.readmit(selected.iter());
        edit(&mut transaction.record, &Vec::from_iter(selected.iter().map(Host::name)))?;

        let edits = collect_all(selected.iter().map(|host| derive(session, &transaction, host)))?;
        // Caddy may have got the ports of a command that failed, or of files that are invalid.
        let is_caddy_suspect = transaction.record.served_sites().next().is_some()
            && (transaction.is_claimed()
                || selected.iter().any(|it| it.facts.files.settings().is_err()));
        let is_whole = inspection.unreached.is_empty() && session.members.is_ok();

        let args = Setup { ssh: ssh.clone(), ..Setup::default() };
        let mut planner = Planner::new(session, args, transaction)?;
        let leaving = match scope {
            Scope::Fleet { leaving } => leaving,
            Scope::Hosts if edits.iter().any(Edit::needs_fleet) => Vec::new(),
            Scope::Hosts if is_caddy_suspect && is_whole => Vec::new(),
            Scope::Hosts => {
                if is_caddy_suspect {
                    session.warn("Caddy may have outdated ports. Once all hosts answer, run `deployinator setup`");
                }
                edits::check(session, &edits)?;
                let plan =
                    Plan { record: planner.stored().clone(), hosts: edits, ..Plan::default() };
                return Ok(Self { planner, plan });
            }
        };

        inspection.unreached.retain(|name, _| !leaving.contains(name));
        inspection.hosts.retain(|host| !leaving.contains(&host.name()));
        planner.hosts = inspection.require_all()?;
        session.require_cluster()?;
        planner.status = session.status().await?;
        planner.members.iter_mut().for_each(|all| all.retain(|(name, _)| !leaving.contains(name)));
        planner.transaction.record.retain_hosts(|name| !leaving.contains(name));
        let change = planner.into_change(session).await?;
        // An agent rejects a missing account, so those drafts are checked once it exists.
        let (ready, later): (Vec<_>, Vec<_>) =
            change.edits().iter().partition(|it| it.setup.accounts.is_empty());
        edits::check(session, ready)?;
        for edit in later.iter().filter(|_| ssh.dry_run) {
            session.warn(&format!(
                "{} lacks an account, so it cannot check this change yet",
                edit.host.name()
            ));
        }
        Ok(change)
    }

    pub fn edits(&self) -> &[Edit] {
        &self.plan.hosts
    }

    /// The record before the edit.
    pub fn before(&self) -> &FleetRecord {
        &self.planner.transaction.imported
    }

    /// The effects on Caddy, for a confirmation.
    pub fn caddy_effects(&self) -> Vec<String> {
        let changed = self.plan.fronts.iter().filter(|front| front.will_reload());
        let effects = changed.map(|Front { host, sites, .. }| {
            let effect = match sites.is_empty() && host.facts.caddy.is_ours() {
                true => "has no other site, so it is uninstalled, with its certificates",
                false => "reloads, which closes the WebSockets of all its sites",
            };
            format!("{}: Caddy {effect}", host.name())
        });
        effects.collect()
    }

    /// One line for each key that the edit changes.
    pub fn differences(&self) -> Vec<String> {
        view::describe(&view::compare(self.before(), self.planner.stored(), true))
    }
}

/// The files of a host, if the rest of the fleet stays as it is.
fn derive(session: &Session, transaction: &Transaction, host: &Host) -> Result<Edit, Failure> {
    let name = host.name();
    let found = &host.facts.files;
    let mut after = transaction.record.derive(&name);
    after.0.extend(found.only(INVENTORY_FILE).0);
    if !transaction.outdated.contains(&name) {
        // A site's file changes only together with Caddy's.
        after.0.retain(|name, _| !is_derived(name));
        after.0.extend(found.filter(is_derived).with_only(&after.service_names()).0);
    }
    Edit::new(host.clone(), after, session.local.own_name().as_deref())
}

impl Planner {
    pub(crate) fn new(
        session: &Session,
        args: Setup,
        transaction: Transaction,
    ) -> Result<Self, Failure> {
        let local = &session.local;
        Ok(Self {
            fleet: match &args.restored {
                Some(restored) => restored.fleet.clone(),
                None if args.rebuild => local.certified_name()?,
                None => local.fleet.clone(),
            },
            args,
            local: local.record.clone(),
            own_name: local.own_name(),
            hosts: transaction.hosts.clone(),
            members: session.members.clone().ok(),
            programs: Programs::default(),
            ca: local.ca_certificate()?,
            transaction,
            file: None,
            sites: Vec::new(),
            status: StatusResponse::default(),
            findings: Findings::default(),
        })
    }

    /// Derives the files of the whole fleet, tests them, and asks the user.
    pub(crate) async fn into_change(mut self, session: &Session) -> Result<Change, Failure> {
        self.transaction.readmit(self.hosts.iter().filter(|it| it.is_set_up(self.ca.as_deref())));
        let plan = check::run(session, &mut self).await.inspect_err(|_| {
            if self.findings.has_opened_ports {
                session.warn("only the rules of ufw were changed, and they stay");
            }
        })?;
        Ok(Change { planner: self, plan })
    }
}
