//! Tests that a front host reaches the service ports of its backends. Passing health checks do not
//! prove that, because they use another port.

use std::{collections::BTreeSet, net::SocketAddr};

use api::Failure;

use crate::{
    Report, Request, Session,
    inspect::facts::Host,
    join,
    options::Destination,
    plan::{
        Planner,
        https::{Backend, Front, FrontSite},
    },
};

/// Tests the ports. A closed port is an error if the site, the front host or the backend is new,
/// and else a warning.
pub(crate) fn check(
    session: &Session,
    planner: &mut Planner,
    front: &Front,
) -> Result<(), Failure> {
    let from = front.host.name();
    for site in &front.sites {
        let service = &site.site.service;
        check_peers(session, planner, front, site)?;
        let Planner { status, findings, .. } = planner;
        let is_rolling = status.service(service.as_str()).is_some_and(|it| it.active.is_some());
        let closed = closed_ports(session, &front.host, site, is_rolling)?;
        let Some((first, _)) = closed.first() else { continue };
        let hosts = join(closed.iter().map(|(backend, _)| &backend.host).collect::<BTreeSet<_>>());
        let ports = join(closed.iter().map(|(_, port)| port).collect::<BTreeSet<_>>());
        let text = format!("Caddy on {from} cannot reach port {ports} of {hosts}");
        let allow = format!(
            "allow TCP ports {}, {} from {from} on {hosts}",
            first.check.listen.port(),
            join(&first.ports)
        );
        let is_optional = |(backend, port): &(&Backend, u16)| backend.optional.contains(port);
        if !closed.iter().all(is_optional) {
            if site.is_new
                || front.adds_site(site)
                || closed.iter().any(|it| it.0.is_new && !is_optional(it))
            {
                return Err(Failure::rejected(
                    text,
                    &format!("{allow}; then run the same command again"),
                ));
            }
            findings.closed_ports.push(format!(
                "{text}, so requests to {service} can fail: {allow} before its next push or restart"
            ));
        }
        if closed.iter().any(is_optional) {
            findings.closed_ports.push(format!(
                "{text}, so {service} gets no blue-green updates: each host leaves service to update. To get them, {allow}; then: \
                 `deployinator setup --service {service} --fast`"
            ));
            findings.without_beside.insert(service.clone());
        }
    }
    Ok(())
}

/// Tests the port to which a front host forwards ACME challenges.
fn check_peers(
    session: &Session,
    planner: &mut Planner,
    front: &Front,
    site: &FrontSite,
) -> Result<(), Failure> {
    let from = front.host.name();
    for peer in &site.peers {
        let report = connect(session, &front.host, &[peer.address])?;
        let is_refused = report.lists("refused", &peer.address);
        let is_closed = report.lists("blocked", &peer.address)
            || (is_refused && peer.is_listening)
            || (is_refused
                && peer.is_new
                && !rejected_by_firewall(session, &front.host, &peer.ssh, vec![peer.address])?
                    .is_empty());
        if !is_closed {
            continue;
        }
        let to = &peer.host;
        let text = format!(
            "Caddy on {from} cannot reach {}, so it cannot forward the CA's challenges to {to}",
            peer.address
        );
        let allow = format!("allow TCP port 80 from {from} on {to}");
        if (peer.is_new || front.adds_site(site)) && !planner.args.https.may_be_move() {
            let next = format!("{allow}; then run the same command again");
            return Err(Failure::rejected(text, &next));
        }
        let warning = format!("{text}, which may get no new certificate: {allow}");
        planner.findings.closed_ports.push(warning);
    }
    Ok(())
}

fn closed_ports<'a>(
    session: &Session,
    front: &Host,
    site: &'a FrontSite,
    is_rolling: bool,
) -> Result<Vec<(&'a Backend, u16)>, Failure> {
    let remote = || site.backends.iter().filter(|backend| backend.host != front.name());
    let all: Vec<SocketAddr> = remote().flat_map(Backend::addresses).collect();
    if all.is_empty() {
        return Ok(Vec::new());
    }
    let report = connect(session, front, &all)?;
    let known = front.facts.caddy.site(&site.site.service).map(|it| it.ports).unwrap_or_default();
    let mut closed = Vec::new();
    for backend in remote() {
        // The test's temporary listener must not occupy a port that a rollout is about to use.
        let needs_test =
            |port| backend.is_new || !known.contains(&port) || (site.is_requested && !is_rolling);
        let refused: Vec<_> = backend
            .addresses()
            .filter(|it| report.lists("refused", it) && needs_test(it.port()))
            .collect();
        let blocked = backend.addresses().filter(|it| report.lists("blocked", it));
        closed.extend(
            blocked
                .chain(rejected_by_firewall(session, front, &backend.ssh, refused)?)
                .map(|it| (backend, it.port())),
        );
    }
    Ok(closed)
}

/// Returns those of the `refused` addresses that a firewall rejects. A port on which nothing
/// listens refuses connections in the same way, so this connects again while a temporary listener
/// runs on `target`.
fn rejected_by_firewall(
    session: &Session,
    front: &Host,
    target: &Destination,
    mut refused: Vec<SocketAddr>,
) -> Result<Vec<SocketAddr>, Failure> {
    if refused.is_empty() {
        return Ok(refused);
    }
    session.run(target, "listen on the service's ports", &[Request::Listen(&refused)])?;
    let report = connect(session, front, &refused);
    let stopped =
        session.run(target, "close the service's ports", &[Request::StopListening(&refused)])?;
    let report = report?;
    refused.retain(|it| stopped.lists("listened", it) && report.lists("refused", it));
    Ok(refused)
}

fn connect(session: &Session, front: &Host, addresses: &[SocketAddr]) -> Result<Report, Failure> {
    Ok(session.run(&front.ssh, "test the service's ports", &[Request::Connect(addresses)])?)
}

impl Backend {
    fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.ports.iter().map(|port| SocketAddr::new(self.ip, *port))
    }
}
