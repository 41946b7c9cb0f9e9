//! `hosts configure`: puts one of the user's TOML files on the hosts, or removes it.

use std::collections::BTreeSet;

use api::v1::StatusResponse;
use provision::{
    Change, Edit, Host, Scope, Session, collect_all,
    files::{self, ConfigFiles},
    join, unchanged,
};

use crate::{
    args::Configure,
    commands::{
        Context,
        shared::{input, session},
    },
    failure::Failure,
    render::{Done, warn},
};

/// The keys of a service that an agent applies when it reloads.
const AGENT_KEYS: [&str; 13] = [
    "after",
    "after_limit",
    "balancer",
    "before_migrate",
    "beside_fallback",
    "channel",
    "first_policy",
    "jobs",
    "log_limit_bytes",
    "readable_by",
    "run",
    "signatures",
    "sources",
];

pub(super) async fn run(context: &mut Context, args: &Configure) -> Result<u8, Failure> {
    let name = file_name(args)?;
    let text = (!args.remove).then(|| read(args)).transpose()?;
    let fallback_hint = "otherwise change the file with the tool that installed the hosts";
    let mut session = session::existing(context, &args.ssh, fallback_hint).await?;
    let hosts = select(&session, args, &name).map_err(unchanged)?;
    let mut change =
        plan(&session, args, &hosts, (&name, text.as_deref())).await.map_err(unchanged)?;
    let mut done =
        Done::plain(if args.ssh.dry_run { "hosts configure --dry-run" } else { "hosts configure" });
    let differences = change.differences();
    let changed = changed_service_keys(change.edits());
    if args.ssh.dry_run {
        done.details =
            [vec![format!("every host accepts this change of {name}")], differences].concat();
        return context.finish(&session::dry_run(done));
    }
    differences.iter().for_each(|line| session.progress(line));
    let closed_ports = change.apply(&mut session).await?;

    let hosts = join(hosts.iter().map(Host::name));
    let state = if args.remove { "is not on" } else { "is on" };
    done = done.line(format!("{name} {state} {hosts}"));
    let when = if closed_ports.is_empty() { "now" } else { "once those ports are open" };
    done.details.extend(closed_ports);
    let pending = changed.iter().filter(|(_, key)| !AGENT_KEYS.contains(&key.as_str()));
    for service in pending.map(|(service, _)| service).collect::<BTreeSet<_>>() {
        done = done.line(format!("{service} gets its new settings at its next push, or {when}: `deployinator restart {service} --wait`"));
    }
    context.finish(&done.next("see pending settings and warnings: `deployinator status`"))
}

fn file_name(args: &Configure) -> Result<String, Failure> {
    let name = args.file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    if !files::is_plain_name(name) {
        let text = format!(
            "{}: the name must end in .toml, and have only letters, digits, `-`, `_` and `.`",
            args.file.display()
        );
        return Err(Failure::usage(text, "rename the file"));
    }
    let (text, next) = if files::is_generated(name) {
        (format!("setup maintains {name}"), "override its keys in a file with another name")
    } else if name == manifest::FILE && !args.remove {
        (
            format!("{name} belongs in the release"),
            "deploy it with `deployinator push .`; give a file for the hosts another name",
        )
    } else {
        return Ok(name.to_owned());
    };
    Err(Failure::usage(text, next))
}

fn read(args: &Configure) -> Result<String, Failure> {
    let failed = |cause| {
        Failure::usage(format!("read {}: {cause}", args.file.display()), "name a TOML file")
    };
    let text = input::text(&args.file).map_err(failed)?;
    if text.len() > config::FILE_LIMIT_BYTES {
        Err(failed("it is larger than 1 MiB".to_owned()))
    } else {
        Ok(text)
    }
}

fn select(session: &Session, args: &Configure, name: &str) -> Result<Vec<Host>, Failure> {
    let mut hosts = session.select(&args.filter.hosts)?;
    if let Some(service) = &args.service {
        hosts.retain(|host| host.facts.files.services().contains(service.as_str()));
        if hosts.is_empty() {
            let text = format!("none of the hosts runs {service}");
            return Err(Failure::rejected(text, "list their services: `deployinator hosts list`"));
        }
    }
    if args.remove && hosts.iter().all(|host| !host.facts.files.0.contains_key(name)) {
        let known: BTreeSet<_> =
            hosts.iter().flat_map(|host| host.facts.files.shared().0.into_keys()).collect();
        warn(&format!("no host has {name}; they have {}", join(known)));
    }
    if !args.remove && (name == files::FLEET_FILE || name.starts_with("40-service-")) {
        warn(&format!(
            "{name} is a file of setup, and this replaces all of it. To change single keys, choose another name"
        ));
    }
    Ok(hosts)
}

async fn plan(
    session: &Session,
    args: &Configure,
    hosts: &[Host],
    (name, text): (&str, Option<&str>),
) -> Result<Change, Failure> {
    let status = session.client.status(None).await.ok();
    let change = Change::prepare(session, &args.ssh, (hosts, Scope::Hosts), |record, names| {
        let before = record.clone();
        // With `--remove`, the user's file need not exist.
        let source = input::text(&args.file).ok();
        record.remove_copies(names, name, (source.as_deref(), text)).iter().for_each(|it| warn(it));
        record.set_file(names, name, text);
        let checked = hosts.iter().map(|host| {
            check_services(
                host,
                [&before, record].map(|it| it.files_of(&host.name())),
                status.as_ref(),
            )
        });
        collect_all(checked).map(drop)
    });
    let change = change.await?;

    let overridden = change.edits().iter().flat_map(|Edit { after, .. }| {
        let merged = after.keys();
        after
            .only(name)
            .keys()
            .into_iter()
            .filter(move |(key, value)| merged.get(key) != Some(value))
            .map(|(key, _)| key)
    });
    for key in overridden.collect::<BTreeSet<_>>() {
        warn(&format!("{key} has no effect, because a file that sorts after {name} sets it too"));
    }
    Ok(change)
}

/// Refuses a change that would add a service to this host, or remove the configuration of a service
/// that still runs.
fn check_services(
    host: &Host,
    files: [ConfigFiles; 2],
    status: Option<&StatusResponse>,
) -> Result<(), Failure> {
    let name = host.name();
    let [before, after] = files.map(|it| it.services());
    if let Some(added) = after.difference(&before).next() {
        let next = format!(
            "limit the file to that service's hosts with `--service {added}`; or first add the service: `deployinator setup HOST --service {added}`"
        );
        return Err(host.refusal(
            &format!("it does not run {added}, and this file would add that service"),
            &next,
        ));
    }
    let may_run = |service: &&String| {
        status.is_none_or(|status| {
            status
                .service(service)
                .and_then(|it| it.host(name.as_str()))
                .is_some_and(|it| it.pid.is_some())
        })
    };
    match before.difference(&after).find(may_run) {
        Some(removed) => {
            let next = format!(
                "stop it there first: `deployinator hosts drain {name} --service {removed} --wait`; or, to delete its releases and secrets too: `deployinator remove {removed} --host {name}`"
            );
            Err(host.refusal(
                &format!("{removed} would keep running there without its configuration"),
                &next,
            ))
        }
        None => Ok(()),
    }
}

/// The changed settings, as pairs of a service and the first segment of the key.
fn changed_service_keys(edits: &[Edit]) -> BTreeSet<(String, String)> {
    let mut changed = BTreeSet::new();
    for Edit { host, after, .. } in edits {
        let keys = host.facts.files.changed_keys(after);
        for service in after.services() {
            let prefix = format!("service.{service}.");
            let own = keys.iter().filter_map(|key| key.strip_prefix(&prefix)?.split('.').next());
            changed.extend(own.map(|key| (service.clone(), key.to_owned())));
        }
    }
    changed
}
