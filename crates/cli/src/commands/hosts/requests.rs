//! `hosts requests`: merges the access logs of the front hosts, which run Caddy.

use api::Exit;
use model::HostId;
use provision::{
    Session,
    access_log::{self, Entry},
};

use crate::{
    args::{Destination, Requests, SshArgs},
    commands::{Context, shared::session},
    failure::Failure,
    render::{Done, timestamp, warn},
};

pub(super) async fn run(context: &mut Context, args: &Requests) -> Result<u8, Failure> {
    // Open the session as a dry run, which takes no lock, so that this works while another command
    // runs.
    let ssh = SshArgs { ssh_config: args.ssh_config.clone(), dry_run: true };
    let session =
        session::existing(context, &ssh, "otherwise read the log of your load balancer").await?;
    let mut logs = Vec::new();
    let mut failures = Vec::from_iter(session.check_all_recorded().err());
    for host in session.current_hosts() {
        match read_logs(&session, &host.ssh, args, &mut failures) {
            Ok(found) => logs.extend(found.into_iter().map(|log| (host.name.clone(), log))),
            Err(failure) => failures.push(failure),
        }
    }
    if !logs.is_empty() {
        context.printer.done(&merge(&logs, args));
    }
    if let Some(first) = failures.first() {
        let causes: Vec<&str> = failures.iter().map(|it| it.text.as_str()).collect();
        let text = format!("requests may be missing: {}", causes.join("\n  "));
        return Err(Failure::new(Exit::Unavailable, text, first.next.as_deref()));
    }
    if logs.is_empty() {
        let service_suffix =
            args.service.as_ref().map(|service| format!(" of {service}")).unwrap_or_default();
        let next = "for a service with a domain, start one: `deployinator setup --service NAME --access-log`";
        return Err(Failure::rejected(format!("no host has an access log{service_suffix}"), next));
    }
    Ok(0)
}

/// The entries of each selected site on a host.
fn read_logs(
    session: &Session,
    ssh: &Destination,
    args: &Requests,
    failures: &mut Vec<Failure>,
) -> Result<Vec<Vec<Entry>>, Failure> {
    let host = session.inspect(ssh, None)?;
    let mut logs = Vec::new();
    for site in host
        .facts
        .caddy
        .sites()
        .filter(|site| args.service.as_ref().is_none_or(|it| *it == site.service))
    {
        let service = &site.service;
        if host.facts.caddy.adapted.lacks_log(&site) {
            let next = format!(
                "remove that directive: `deployinator setup --service {service} --directives FILE`"
            );
            failures.push(host.refusal(
                &format!("the directives of {service} replace or skip its access log"),
                &next,
            ));
        } else if site.features.has_access_log {
            logs.push(access_log::read(session, &host, service, args.min_status, args.tail)?);
        } else {
            warn(&format!(
                "{service} has no access log on {}; start one: `deployinator setup --service {service} --access-log`",
                host.name()
            ));
        }
    }
    Ok(logs)
}

fn merge(logs: &[(HostId, Vec<Entry>)], args: &Requests) -> Done {
    let mut entries: Vec<_> =
        logs.iter().flat_map(|(host, log)| log.iter().map(move |entry| (host, entry))).collect();
    entries.sort_by_key(|(_, entry)| entry.time);
    let which = if entries.is_empty() { "no" } else { "the last" };
    let mut done = Done::plain("hosts requests")
        .line(format!("{which} requests with status {} or higher", args.min_status));
    for (host, entry) in &entries[entries.len().saturating_sub(args.tail.into())..] {
        let time = timestamp(entry.time.as_millis().try_into().unwrap_or(u64::MAX));
        done = done.line(format!("{time} {}", entry.line(host)));
    }
    done
}
