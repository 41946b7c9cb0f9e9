//! Moves hosts to the addresses of `--address`, ahead of the rest of `setup`.
//!
//! A move changes only what the agents need to find each other. It therefore needs neither a
//! majority nor all hosts, and `recover` can follow it if another host is dead. The rest of `setup`
//! imports the new addresses, and derives Caddy's files, the check sources and the firewalls' rules.

pub(super) mod files;

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use api::Failure;
use atomicfile::PRIVATE;
use model::HostId;
use tokio::time::{Instant, sleep};

use self::files::Targets;
use crate::{
    Request, Session,
    apply::edits::{self, apply_or_restore},
    check::survey,
    collect_all,
    failures::with_note,
    incomplete,
    inspect::{facts::Host, stored_address},
    join,
    plan::{Edit, Route, check_inventory, edit::HostSetup},
    record::{
        FleetRecord,
        files::{CONFIG_DIR, ConfigFiles},
    },
    session::cluster,
    ssh::request::Action,
    unchanged,
};

/// How long a move waits for a majority. A firewall may keep the hosts apart until the rest of
/// `setup` has added its rules.
const MAJORITY_WAIT: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Moves {
    /// The hosts that move, and those that list them.
    edits: Vec<Edit>,
}

/// The old and the new address, if the edit moves its host.
fn change_of(edit: &Edit) -> Option<(IpAddr, IpAddr)> {
    let (old, new) = (edit.host.facts.files.address()?.ip(), edit.settings.agent.advertise.ip());
    (old != new).then_some((old, new))
}

impl Moves {
    /// Changes no host. Refuses if a host lacks its address, and does not get another one.
    pub(super) async fn plan(session: &Session, hosts: &[Host]) -> Result<Self, Failure> {
        // The plan of `setup` refuses the hosts of other fleets.
        let ca = session.local.ca_certificate()?;
        let hosts: Vec<&Host> = hosts.iter().filter(|host| host.is_set_up(ca.as_deref())).collect();
        stored_address::check(session, &hosts).await?;

        let mut targets = Targets::new();
        let mut inventory = Vec::new();
        for host in &hosts {
            let Some(mut address) = host.facts.files.address() else { continue };
            if let Some(ip) = host.requested_address {
                address.set_ip(ip);
                targets.insert(host.name(), address);
            }
            inventory.push((host.name(), address));
        }
        if targets.is_empty() {
            return Ok(Self::default());
        }
        check_inventory(&inventory)?;

        let changed = hosts.iter().filter_map(|host| edit(host, &targets).transpose());
        let mut edits = collect_all(changed)?;
        for edit in &mut edits {
            let Some((old, new)) = change_of(edit) else { continue };
            check_address(session, edit, (old, new), &hosts)?;
            check_same_network(&edit.host, (old, new), &inventory)?;
            check_original_is_gone(session, &edit.host, new).await?;
            let listens_everywhere = edit.settings.agent.listen.ip().is_unspecified();
            if listens_everywhere || survey::route(session, edit).await == Route::SshAddress {
                files::listen_everywhere(&edit.host, &mut edit.after);
                edit.settings = settings(&edit.host, &edit.after)?;
            }
            if !listens_everywhere && edit.settings.agent.listen.ip().is_unspecified() {
                session.warn(&format!(
                    "this machine cannot reach {new}, so the agent of {} also listens on the host's other addresses. It accepts only the fleet's certificates",
                    edit.host.name()
                ));
            }
        }
        // The other hosts expect a moved one before it calls them.
        edits.sort_by_key(|edit| change_of(edit).is_some());
        Ok(Self { edits })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.edits.is_empty()
    }

    fn moved(&self) -> impl Iterator<Item = (&Host, IpAddr, IpAddr)> {
        let edits = self.edits.iter();
        edits.filter_map(|edit| change_of(edit).map(|(old, new)| (&edit.host, old, new)))
    }

    /// Whether a host still has its old address, and so may serve until it moves.
    pub(super) fn interrupts_a_host(&self) -> bool {
        self.moved().any(|(host, old, _)| host.facts.interface_of(old).is_some())
    }

    /// Lets a dry run plan the rest as if the hosts had moved.
    pub(super) fn pretend(&self, hosts: &mut [Host]) {
        for host in hosts {
            if let Some(edit) = self.edits.iter().find(|edit| edit.host.ssh == host.ssh) {
                host.facts.files = edit.after.clone();
                host.facts.is_running |= change_of(edit).is_some();
            }
        }
    }

    /// The lines of a dry run.
    pub(super) fn steps(&self) -> Vec<String> {
        let describe = |(host, old, new): (&Host, _, _)| {
            format!(
                "first move {} from {old} to {new}: update the hosts' lists, and restart its agent",
                host.name()
            )
        };
        self.moved().map(describe).collect()
    }

    pub(super) async fn apply(&self, session: &mut Session) -> Result<(), Failure> {
        edits::check(session, &self.edits).map_err(unchanged)?;
        for (host, old, _) in self.moved() {
            if host.facts.interface_of(old).is_some() {
                let name = host.name();
                session.warn(&format!(
                    "{name} still has {old}, and its sites can be interrupted while it moves"
                ));
                session.confirm(&format!("move {name}")).map_err(unchanged)?;
            }
        }
        session.local.record.moving.extend(
            self.edits
                .iter()
                .filter_map(|edit| edit.host.requested_address.map(|_| edit.host.name())),
        );
        session.local.save().map_err(unchanged)?;

        for edit in &self.edits {
            match change_of(edit) {
                Some(_) => move_host(session, edit),
                None => edit.write(session),
            }
            .map_err(incomplete)?;
        }
        session.connect().await.map_err(incomplete)?;
        let deadline = Instant::now() + MAJORITY_WAIT.min(session.timeout);
        loop {
            session.members = cluster::members(&session.client.without_retries()).await;
            if session.members.is_ok() || deadline <= Instant::now() {
                return Ok(());
            }
            sleep(Duration::from_millis(250)).await;
        }
    }

    /// Says what has changed before a refusal of the rest of `setup`.
    pub(super) fn explain(&self, failure: Failure) -> Failure {
        if self.is_empty() {
            return unchanged(failure);
        }
        let note = "the agents have the new addresses, but Caddy and the firewalls do not yet";
        incomplete(with_note(failure, note))
    }

    /// The summary's lines. They name what `setup` cannot update.
    pub(super) fn summary(&self, record: &FleetRecord, hosts: &[Edit]) -> Vec<String> {
        let mut lines = Vec::new();
        for (host, old, new) in self.moved() {
            let name = host.name();
            lines.push(format!("{name} has moved from {old} to {new}. Replace {old} wherever you have it, as in a fleet file, CI, your provider's firewall or a load balancer"));
            for site in record.served_sites().filter(|site| site.fronts.contains(&name)) {
                lines.push(format!("make sure that DNS points {} to {name}", site.options.urls()));
            }
            for Edit { host: other, after, .. } in hosts {
                let keys = files::keys_naming(after, old);
                if !keys.is_empty() {
                    lines.push(format!(
                        "{} still has {old} in {}; change that with `deployinator hosts configure FILE`",
                        other.name(),
                        join(keys)
                    ));
                }
            }
            let guarded = hosts.iter().map(|edit| &edit.host);
            let guarded = guarded.filter(|host| host.facts.has_firewall() && host.name() != name);
            let guarded = join(guarded.map(Host::name));
            if !guarded.is_empty() {
                lines.push(format!("remove any firewall rule for {old} on {guarded}, because the address may go to a stranger"));
            }
        }
        lines
    }
}

/// Replaces a recorded login that is a former address, because colleagues and exports use it.
pub(super) fn record_logins(record: &mut FleetRecord, hosts: &[Host]) {
    for host in hosts.iter().filter(|host| host.requested_address.is_some()) {
        for known in record.hosts.iter_mut().filter(|known| known.name == host.name()) {
            let ip = known.ssh.name.as_str().replace('-', ":").parse();
            if ip.is_ok_and(|ip| host.facts.interface_of(ip).is_none()) {
                known.ssh = host.ssh.clone();
            }
        }
    }
}

/// The change of a host's files, if the targets need one.
fn edit(host: &Host, targets: &Targets) -> Result<Option<Edit>, Failure> {
    let after = files::with_addresses(host, targets);
    if after == host.facts.files {
        return Ok(None);
    }
    Ok(Some(Edit {
        host: host.clone(),
        settings: settings(host, &after)?,
        needs_restart: host.facts.files.needs_restart(&after),
        after,
        is_written: false,
        setup: HostSetup::default(),
    }))
}

fn settings(host: &Host, files: &ConfigFiles) -> Result<config::Settings, Failure> {
    files.settings().map_err(|problems| {
        let next = format!("correct --address, or the file in {CONFIG_DIR}");
        host.refusal(&format!("invalid configuration: {problems}"), &next)
    })
}

/// Refuses an address that cannot work, above all for a host that works with its old one.
fn check_address(
    session: &Session,
    edit: &Edit,
    (old, new): (IpAddr, IpAddr),
    fleet: &[&Host],
) -> Result<(), Failure> {
    let host = &edit.host;
    let facts = &host.facts;
    let choose = "name one of its addresses that the other hosts reach: `--address IP`";
    if new.is_loopback() || new.is_unspecified() {
        return Err(host.refusal(&format!("other hosts cannot use the address {new}"), choose));
    }
    if !facts.addresses.is_empty() && facts.interface_of(new).is_none() {
        return Err(host.refusal(&format!("none of its interfaces has the address {new}"), choose));
    }
    let Some(interface) = facts.interface_of(old) else { return Ok(()) };

    // The other hosts would refuse its Caddy's checks.
    let sends_from_old = old.is_ipv4() == new.is_ipv4()
        && facts.interface_of(new) == Some(interface)
        && facts.ips().find(|ip| [old, new].contains(ip)) == Some(old);
    if sends_from_old {
        return Err(host.refusal(
            &format!("it still has {old} on {interface}, and would send from that address"),
            &format!("omit --address; or take {old} off the interface first"),
        ));
    }
    let Some(peer) = fleet.iter().find(|peer| peer.name() != host.name()) else { return Ok(()) };
    let ports = survey::test_addresses(edit);
    let report = session.run(&peer.ssh, "reach the other hosts", &[Request::Connect(&ports)])?;
    if ports.iter().all(|port| report.lists("blocked", port)) {
        return Err(host.refusal(&format!("{} cannot reach it at {new}", peer.name()), choose));
    }
    Ok(())
}

/// Refuses to leave other hosts behind on the old network. Health checks between them would use the
/// old addresses, which the check responders then ignore.
fn check_same_network(
    host: &Host,
    (old, new): (IpAddr, IpAddr),
    inventory: &[(HostId, SocketAddr)],
) -> Result<(), Failure> {
    let others = inventory.iter().filter(|(name, _)| *name != host.name());
    let behind = others.filter(|(_, other)| !is_nearer(new, old, other.ip()));
    let behind = join(behind.map(|(name, _)| name));
    if host.facts.interface_of(old).is_none() || behind.is_empty() {
        return Ok(());
    }
    Err(host.refusal(
        &format!("it still has {old}, and would keep using that address for {behind}"),
        "move all hosts in one command, with an address for each: `--address IP,IP`; or take the old address away first",
    ))
}

/// Whether `first` has a longer prefix in common with `target` than `second` has. That is how a host
/// usually chooses its source address.
fn is_nearer(first: IpAddr, second: IpAddr, target: IpAddr) -> bool {
    let common_bits = |source: IpAddr| match (source, target) {
        (IpAddr::V4(one), IpAddr::V4(other)) => {
            Some((one.to_bits() ^ other.to_bits()).leading_zeros())
        }
        (IpAddr::V6(one), IpAddr::V6(other)) => {
            Some((one.to_bits() ^ other.to_bits()).leading_zeros())
        }
        _ => None,
    };
    common_bits(first) > common_bits(second)
}

/// Refuses a copy of a host's disk, while the original answers at its recorded login, or reports to
/// the cluster.
async fn check_original_is_gone(
    session: &Session,
    host: &Host,
    new: IpAddr,
) -> Result<(), Failure> {
    let name = host.name();
    let known = session.local.record.host(&name).filter(|known| known.ssh != host.ssh);
    if let Some(other) = known.and_then(|known| session.inspect(&known.ssh, None).ok())
        && other.facts.files.host() == Some(name.clone())
        && other.facts.addresses != host.facts.addresses
        && other.facts.interface_of(new).is_none()
    {
        let cause = format!("it is a copy of {name}, which still answers as {}", other.ssh);
        return Err(host.refusal(&cause, "power one of the two off"));
    }

    // Without a cluster, as when the only host has moved, there is no report to compare.
    if host.facts.is_running || session.members.is_err() {
        return Ok(());
    }
    let shown = cluster::show(&session.client.without_retries()).await;
    let shown = shown.map_err(|why| host.refusal(&why, "run the same command again"))?;
    let listed = shown.hosts.iter().find(|listed| listed.host == name.as_str());
    let address = listed.and_then(|listed| listed.address.parse::<SocketAddr>().ok());
    match address.filter(|address| host.facts.interface_of(address.ip()).is_none()) {
        Some(address) if shown.silent.iter().all(|silent| silent != name.as_str()) => Err(host.refusal(
            &format!("it may be a copy of {name}, whose agent still reports from {}", address.ip()),
            "power one of the two off. If there is only one, run the same command again in a minute",
        )),
        _ => Ok(()),
    }
}

fn move_host(session: &mut Session, edit: &Edit) -> Result<(), Failure> {
    let host = &edit.host;
    let name = host.name();
    session.progress(&format!("{name}: moving its agent to {}", edit.settings.agent.advertise));
    // An agent without its address keeps exiting, so it is restarted whatever its state. The
    // restart does not wait for the cluster, which may need further hosts to move.
    let [change, undo] =
        [(&host.facts.files, &edit.after), (&edit.after, &host.facts.files)].map(|(from, to)| {
            let mut requests = vec![Request::Schedule(Action::RestartAgent)];
            requests.extend(Request::replace_files(CONFIG_DIR, PRIVATE, &from.0, &to.0));
            requests.extend([Request::Check, Request::Refresh { socket: None }]);
            requests
        });
    apply_or_restore(session, host, "configuration", &change, &undo)?;

    let mut hosts = session.local.record.hosts.clone();
    for known in hosts.iter_mut().filter(|known| known.name == name) {
        known.ssh = host.ssh.clone();
        known.agent = session.agent_address(host, &edit.settings);
    }
    session.local.save_hosts(hosts, &session.extra_agents)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_address_follows_the_network_of_the_target() {
        for (new, old, target, is_new_used) in [
            ("10.78.0.11", "10.77.0.11", "10.77.0.12", false),
            ("10.78.0.11", "10.77.0.11", "10.78.0.12", true),
            ("10.0.0.1", "203.0.113.1", "198.51.100.2", false),
            ("10.0.0.1", "203.0.113.1", "10.0.0.2", true),
            ("fd00::1", "203.0.113.1", "fd00::2", true),
            ("fd00::1", "203.0.113.1", "5.9.0.2", false),
        ] {
            let [new, old, target] = [new, old, target].map(|ip| ip.parse().unwrap());
            assert_eq!(is_nearer(new, old, target), is_new_used, "{old} to {new}, for {target}");
        }
    }
}
