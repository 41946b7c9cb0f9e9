//! `people`: adds, removes and lists the people of a fleet that `setup` created.

mod join;

use std::collections::{BTreeMap, BTreeSet};

use api::{Operation, v1};
use model::{HostId, fleet::Ban};
use provision::{
    Change, Edit, Host, Scope, Session,
    certificates::{self, stored, stored_key},
    files, incomplete,
    local::CERTIFICATE_DAYS,
    unchanged,
};
use tls::{Expiry, Kind};
use toml::{Table, Value};

use super::{
    Context, operator,
    shared::{confirm, session},
    unless_refused,
};
use crate::{
    args::{AddPerson, People, RemovePerson, SshArgs},
    failure::Failure,
    render::{Done, warn},
};

const FALLBACK_HINT: &str =
    "otherwise edit `people` on the hosts, as the guide's page on access describes";

pub(super) async fn run(context: &mut Context, args: People) -> Result<u8, Failure> {
    match args {
        People::Join(args) => join::run(context, &args),
        People::Add(args) => add(context, &args).await,
        People::Remove(args) => remove(context, args).await,
        People::List(args) => {
            list(context, &SshArgs { ssh_config: args.ssh_config, dry_run: true }).await
        }
    }
}

async fn add(context: &mut Context, args: &AddPerson) -> Result<u8, Failure> {
    let AddPerson { name, key, ssh, .. } = args;
    let mut session = session::existing(context, ssh, FALLBACK_HINT).await?;
    let mut change = plan_addition(&session, args).await.map_err(unchanged)?;
    let edits = change.edits();
    let folder = session.local.certificates(Kind::Person).join(name.as_str());
    let replaced = stored_key(&folder).filter(|old| key.is_some_and(|new| new != *old));
    let before: BTreeSet<String> =
        edits.iter().filter_map(|edit| person(&edit.host, name)).map(|it| rights(&it)).collect();
    let after = edits
        .first()
        .and_then(|edit| edit.settings.people.get(name.as_str()))
        .map(rights)
        .unwrap_or_default();
    let is_limited = edits.iter().any(|it| !it.settings.people[name.as_str()].services.is_empty());
    if key.is_some() && (replaced.is_some() || (!before.is_empty() && stored(&folder).is_none())) {
        warn(&format!(
            "{name} already exists, with another key. Both keys will have the role {after}, unless the CA was replaced since. If this is another person, use another name"
        ));
        if !ssh.dry_run && confirm::must_confirm() {
            confirm::prompt(&format!("give {name} a second key"))?;
        }
    }
    if ssh.dry_run {
        let mut done = Done::plain("people add --dry-run")
            .line(format!("plan for fleet {}", session.local.fleet));
        done.details.extend(
            change
                .differences()
                .into_iter()
                .chain(key.map(|_| format!("issue a certificate for {name}"))),
        );
        return context.finish(&session::dry_run(done));
    }
    change.apply(&mut session).await?;
    let mut done = Done::plain("people add")
        .line(format!("{name} has the role {after} in fleet {}", session.local.fleet))
        .line(format!(
            "before: {}",
            if before.is_empty() { "no role".into() } else { provision::join(&before) }
        ));
    if args.services.is_empty() && is_limited {
        done = done.line("the limit to services is kept; to remove it, add --all-services");
    }
    if let Some(old) = replaced {
        done = done.line(format!(
            "their previous key still works; to revoke it: `deployinator ban add --key {}`",
            old.id()
        ));
    }
    let invitation = key
        .map(|key| certificates::invite(&session.local, name, &key, CERTIFICATE_DAYS))
        .transpose()
        .map_err(incomplete)?;
    if let Some(file) = invitation.flatten() {
        done = done.next(format!(
            "send them {}, which has no secret. They run `deployinator people join FILE`",
            file.display()
        ));
    }
    context.finish(&done)
}

async fn plan_addition(session: &Session, args: &AddPerson) -> Result<Change, Failure> {
    let AddPerson { name, role, services, key, .. } = args;
    let refuse = |text: String, next: &str| Err(Failure::rejected(text, next));
    let folder = session.local.certificates(Kind::Person).join(name.as_str());
    if let Some(key) = key {
        session.local.authority()?;
        let people = certificates::people(&session.local);
        if let Some((owner, _)) = people.iter().find(|(owner, known)| owner != name && known == key)
        {
            let next = format!("ask {name} to run `deployinator people join` on their own machine");
            return refuse(format!("this key belongs to {owner}"), &next);
        }
        if folder.join("tls.key").exists() && stored_key(&folder) != Some(*key) {
            return refuse(
                format!("{name} already has another key, in {}", folder.display()),
                "choose another name",
            );
        }
    }
    let bans = read_bans(session).await?;
    if find_ban(&bans.bans, name.as_str()).is_some() {
        let next = format!(
            "choose another name; or lift the ban, which also admits their earlier keys again: `deployinator ban lift --person {name}`"
        );
        return refuse(format!("{name} is banned"), &next);
    }
    let hosts = session.select(&[])?;
    if key.is_none()
        && stored(&folder).is_none()
        && !hosts.iter().any(|host| has_person(host, name))
    {
        let next = format!(
            "ask them to run `deployinator people join`, and pass the key that it prints as `--key`. For a CI job, first \
             create a key here: `deployinator ca person {name}`"
        );
        return Err(Failure::usage(format!("{name} has no key yet"), &next));
    }
    let is_known = |service: &&model::ServiceName| {
        service.is_system()
            || hosts.iter().any(|host| host.facts.files.services().contains(service.as_str()))
    };
    if let Some(unknown) = services.iter().find(|service| !is_known(service)) {
        return refuse(
            format!("no host runs {unknown}"),
            "list their services: `deployinator hosts list`",
        );
    }

    let mut services = BTreeSet::new();
    let change = Change::prepare(session, &args.ssh, (&hosts, Scope::Hosts), |record, names| {
        // An outdated host must not bring wider rights back.
        services = scope(names.iter().map(|host| record.files_of(host)), args)?;
        let mut entry = Table::from_iter([("role".to_owned(), role.as_str().into())]);
        let list: Vec<Value> = services.iter().map(|service| service.as_str().into()).collect();
        entry.extend((!list.is_empty()).then(|| ("services".to_owned(), list.into())));
        let people = Table::from_iter([(name.to_string(), entry.into())]);
        let text = Table::from_iter([("people".to_owned(), people.into())]).to_string();
        record.set_file(names, &files::person_file(name), Some(&text));
        Ok(())
    });
    let change = change.await?;

    for edit in change.edits() {
        let person = edit.settings.people.get(name.as_str());
        if person.is_none_or(|it| it.role != *role || it.services != services) {
            let cause =
                format!("{} also sets the role or the services of {name}", other_files(edit, name));
            let next = "change that file, and apply it with `deployinator hosts configure FILE`";
            return Err(edit.host.refusal(&cause, next));
        }
    }
    Ok(change)
}

/// The services to which the person's new role is limited. Empty means all.
fn scope(
    hosts: impl Iterator<Item = files::ConfigFiles>,
    args: &AddPerson,
) -> Result<BTreeSet<model::ServiceName>, Failure> {
    if args.all_services || !args.services.is_empty() {
        return Ok(args.services.iter().cloned().collect());
    }
    let name = args.name.as_str();
    let limits = hosts.filter(|it| it.value(&["people", name]).is_some()).map(|files| {
        files
            .value(&["people", name, "services"])
            .map_or(Some(BTreeSet::new()), |it| it.try_into().ok())
    });
    match limits.collect::<Option<BTreeSet<_>>>() {
        Some(mut limits) if limits.len() <= 1 => Ok(limits.pop_first().unwrap_or_default()),
        _ => {
            let text = format!("the hosts limit {name} to different or unreadable services");
            Err(Failure::rejected(text, "add --service SERVICE, or --all-services"))
        }
    }
}

fn person(host: &Host, name: &HostId) -> Option<config::Person> {
    host.facts.files.settings().ok()?.people.remove(name.as_str())
}

fn rights(person: &config::Person) -> String {
    let services = if person.services.is_empty() {
        "all services".into()
    } else {
        provision::join(&person.services)
    };
    format!("{} of {services}", person.role)
}

fn find_ban<'b>(bans: &'b [v1::Ban], name: &str) -> Option<&'b v1::Ban> {
    bans.iter().find(|ban| ban.kind == "person" && ban.name == name)
}

fn has_person(host: &Host, name: &HostId) -> bool {
    host.facts.files.value(&["people", name.as_str()]).is_some()
}

/// Lists the user-written configuration files that also have an entry for the person.
fn other_files(Edit { after, .. }: &Edit, name: &HostId) -> String {
    let has_entry = |file: &&String| {
        **file != files::person_file(name)
            && after.only(file).value(&["people", name.as_str()]).is_some()
    };
    provision::join(after.0.keys().filter(has_entry))
}

async fn remove(
    context: &mut Context,
    RemovePerson { name, by, ssh }: RemovePerson,
) -> Result<u8, Failure> {
    let mut session = session::existing(
        context,
        &ssh,
        "otherwise ban them: `deployinator ban add --person NAME`",
    )
    .await?;
    if session.local.own_name().as_deref() == Some(name.as_str()) {
        let next = "make a colleague an admin, and let them take over and remove you";
        return Err(Failure::rejected(
            format!("you are {name}, and would lock yourself out"),
            next,
        ));
    }
    session.require_cluster()?;
    let bans = session.client.bans().await?;
    let is_banned = find_ban(&bans.bans, name.as_str()).is_some();
    let has_certificate =
        stored(&session.local.certificates(Kind::Person).join(name.as_str())).is_some();
    // For a name with neither a certificate nor a ban, only the hosts' files show whether it is a
    // typo.
    let inspected = (!has_certificate && !is_banned).then(|| session.select(&[]));
    if let Some(Ok(hosts)) = &inspected
        && !hosts.iter().any(|host| has_person(host, &name))
    {
        let text = format!("fleet {} has no person named {name}", session.local.fleet);
        return Err(Failure::rejected(text, "list them: `deployinator people list`"));
    }
    // The ban must not wait for a host that SSH cannot reach.
    if !ssh.dry_run && !is_banned {
        let request = v1::BanRequest {
            subject: Some(Ban::Person(name.to_string()).into()),
            by: Some(operator(by).into()),
        };
        session.client.operate(Operation::AddBan(request)).await?;
        session.progress(&format!("{name} is banned"));
        session.remember_limits().await;
    }
    let after_ban = |failure: Failure| match ssh.dry_run {
        true => failure,
        false => incomplete(Failure {
            text: format!("{name} is banned, but still has a role: {}", failure.text),
            ..failure
        }),
    };
    let hosts = inspected.unwrap_or_else(|| session.select(&[])).map_err(after_ban)?;
    let change = Change::prepare(&session, &ssh, (&hosts, Scope::Hosts), |record, hosts| {
        record.remove_person(hosts, &name);
        Ok(())
    });
    let mut change = change.await.map_err(after_ban)?;
    let mut done = if ssh.dry_run {
        let done = Done::plain("people remove --dry-run")
            .line(format!("plan for fleet {}", session.local.fleet));
        change.differences().into_iter().fold(done.line(format!("ban {name}")), Done::line)
    } else {
        change.apply(&mut session).await?;
        session.local.forget(Kind::Person, &name)?;
        Done::plain("people remove")
            .line(format!("{name} is banned, and removed from fleet {}", session.local.fleet))
    };
    let leftover_files: BTreeSet<String> = change
        .edits()
        .iter()
        .map(|edit| other_files(edit, &name))
        .filter(|it| !it.is_empty())
        .collect();
    done.details.extend(
        leftover_files
            .iter()
            .map(|files| format!("your file {files} still names {name}; the ban applies anyway")),
    );
    let bans = session.client.bans().await.unwrap_or_default().bans;
    let pending = find_ban(&bans, name.as_str()).into_iter().flat_map(|ban| &ban.pending);
    done.details.extend(pending.map(|request| format!("pending: {request}")));
    let next = "revoke their SSH access, and change the secrets that they know. If they have a copy of the fleet's folder, run `deployinator ca replace`";
    context.finish(&if ssh.dry_run { session::dry_run(done) } else { done.next(next) })
}

/// Roles are in the hosts' files, so they can be read and changed without a cluster.
async fn read_bans(session: &Session) -> Result<api::v1::ListBansResponse, Failure> {
    match unless_refused(session.client.bans().await) {
        Err(error) if session.members.is_err() => {
            crate::render::warn(&format!("the bans are unknown: {}", error.text));
            Ok(Default::default())
        }
        response => response,
    }
}

async fn list(context: &mut Context, ssh: &SshArgs) -> Result<u8, Failure> {
    let session = session::existing(context, ssh, FALLBACK_HINT).await?;
    let hosts = session.select(&[])?;
    let mut entries: BTreeMap<(String, String), Vec<HostId>> = BTreeMap::new();
    for host in &hosts {
        let settings = host.facts.files.settings().map_err(|problems| {
            host.refusal(
                &format!("invalid configuration: {problems}"),
                "correct it with `deployinator hosts configure FILE`",
            )
        })?;
        for (name, person) in settings.people {
            let scope = if person.services.is_empty() {
                String::new()
            } else {
                format!(" of {}", provision::join(&person.services))
            };
            entries.entry((name, format!("{}{scope}", person.role))).or_default().push(host.name());
        }
    }
    let bans = read_bans(&session).await?.bans;
    let mut done =
        Done::plain("people list").line(format!("people of fleet {}", session.local.fleet));
    for ((name, role), host_names) in entries {
        let expiry = stored(&session.local.certificates(Kind::Person).join(&name))
            .and_then(|pem| Expiry::of_pem(&pem));
        let notes = [
            (host_names.len() < hosts.len())
                .then(|| format!("only on {}", provision::join(&host_names))),
            find_ban(&bans, &name).map(|_| "banned".to_owned()),
            expiry.map(|expiry| format!("certificate until {}", expiry.date())),
        ];
        done = done.line(format!(
            "{name}: {}",
            [role].into_iter().chain(notes.into_iter().flatten()).collect::<Vec<_>>().join("; ")
        ));
    }
    context.finish(&done)
}
