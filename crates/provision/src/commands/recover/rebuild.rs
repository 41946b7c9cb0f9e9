//! Plans the recovery of a fleet that has lost the state of all its hosts.

use std::{collections::BTreeSet, sync::Arc};

use api::{Exit, Failure};
use model::{
    HostId, ServiceName,
    fleet::{Fleet, Service},
};

use super::{
    Options, from_folder,
    plan::{Plan, Step, check_lost},
    refuse,
    survey::{Survey, Surveyed},
};
use crate::{
    Edit, Request, Session, collect_all,
    commands::setup::{
        self,
        rebuild::{Backup, Restored, agent_answers, agent_responds},
    },
    join,
    options::{Destination, Https, Setup},
    record::{FleetRecord, files},
    session::limits,
};

pub(super) fn read_backup(session: &Session, args: &Options) -> Result<Option<Backup>, Failure> {
    let Some(path) = &args.from else { return Ok(None) };
    let backup = Backup::read(path, &fleet_name(session, args))
        .map_err(|failure| Failure { exit: Exit::Rejected, ..failure })?;
    let whole = args.folder.as_ref().map_or(path, |folder| &folder.path);
    session.progress(&format!("the backup {} is intact", whole.display()));
    Ok(Some(backup))
}

fn fleet_name(session: &Session, args: &Options) -> HostId {
    match &args.folder {
        Some(folder) => folder.index.fleet.clone(),
        None => session.local.certified_name().unwrap_or_else(|_| session.local.fleet.clone()),
    }
}

/// Plans the rebuild, and tests it on the new host. A dry run goes on after an obstacle, such as
/// old hosts that still answer, and prints the plan before it fails.
pub(super) async fn prepare(
    session: &mut Session,
    survey: &Survey,
    args: &Options,
    backup: Option<Backup>,
) -> Result<Plan, Failure> {
    let mut obstacles = Vec::from_iter(Plan::new(survey, args).err());
    let new = survey
        .hosts
        .first()
        .filter(|new| obstacles.is_empty() || (new.host.is_new() && survey.own_record.serial > 0));
    if obstacles.is_empty() && survey.local.rebuild.is_none() && agent_responds(session).await {
        obstacles.push(agent_answers());
    }
    if !(args.ssh.dry_run && backup.is_some()) {
        fail_with(&obstacles)?;
    }

    let mut plan = Plan::default();
    if let Some(folder) = &args.folder {
        obstacles.extend(from_folder::extend(session, survey, args, folder, &mut plan).err());
        obstacles.extend(new.and_then(|new| from_folder::check_host(session, new, folder).err()));
    }
    let replaces_ca = plan.steps.contains(&Step::ReplaceCa);
    let mut record = survey.own_record.clone();
    if replaces_ca {
        let admin = session.local.own_admin();
        let hosts: Vec<_> = record.hosts.iter().map(|host| host.name.clone()).collect();
        let role = format!("[people]\n{}", files::first_admin_line(&admin));
        record.set_file(&hosts, &files::person_file(&admin), Some(&role));
    }
    plan.notes.extend(limits::describe(&session.local.folder, &record)?);
    let paths = join(record.needed_paths());
    if !paths.is_empty() {
        plan.notes.push(format!("the new host needs these files, which no backup has: {paths}"));
    }

    let state = backup.map_or_else(Fleet::default, |backup| backup.state);
    let saved = args.folder.as_ref().map(|folder| &folder.record);
    let mut restored = Restored::new(fleet_name(session, args), record, &state, saved);
    if let Some(Surveyed { host, .. }) = new {
        plan.notes.extend(drop_missing_certificates(session, &host.ssh, &mut restored.record)?);
    }
    let restored = Arc::new(restored);
    plan.notes.extend(restored.clashes.notes.clone());
    let mut stay_down: BTreeSet<_> = restored.clashes.stops.keys().cloned().collect();
    let setup = Setup {
        hosts: args.hosts.clone(),
        rebuild: true,
        restored: Some(restored.clone()),
        from: args.from.clone(),
        agent_port: restored.agent_port,
        https: Https { install: true, ..Https::default() },
        ..args.for_setup()
    };
    if let Some(Surveyed { name, host, .. }) = new {
        let record_date = survey.spare_date.clone().unwrap_or_default();
        plan.steps.insert(Step::Rebuild { host: name.clone(), record_date });
        match setup::preview(session, &setup, host, replaces_ca).await {
            Ok(change) => {
                plan.notes.extend(restored.differences(&change.edits()[0]));
                stay_down.extend(services_without_files(session, &change.edits()[0])?);
            }
            Err(failure) => obstacles.push(failure),
        }
    }
    plan.rebuild = Some(setup);
    if args.folder.as_ref().is_some_and(|folder| !folder.has_secrets()) {
        for (name, service) in &state.services {
            let secrets = service.secrets.names_in_use();
            if !secrets.is_empty() {
                let secrets = model::secrets::list(secrets);
                plan.notes.push(format!("the backup lacks the secrets of {name}: {secrets}"));
                stay_down.insert(name.clone());
            }
        }
    }
    // Only a folder has releases to start.
    stay_down.retain(|name| {
        let service = state.services.get(name).filter(|_| args.folder.is_some());
        service.is_some_and(|it| it.last_completed().is_some() && it.stopped().is_none())
    });
    for name in saved.iter().flat_map(|saved| saved.current_services()) {
        if restored.record.current_services().all(|current| current != name) {
            plan.notes.push(format!("{name} was removed, so its data is not restored"));
            stay_down.remove(name);
            let service = state.services.get(name);
            let obstacle = service.and_then(|it| obstacle_to_removal(it, &restored.record));
            if let Some(obstacle) = obstacle {
                plan.notes.push(format!(
                    "the backup has {obstacle} of {name}, so you must remove it again"
                ));
                stay_down.insert(name.clone());
            }
        }
    }
    let is_newer = |name: &&ServiceName| saved.is_some() && !state.services.contains_key(*name);
    for name in restored.record.current_services().filter(is_newer) {
        plan.notes.push(format!("{name} is newer than the backup, so it has no release to start"));
        stay_down.insert(name.clone());
    }
    plan.stay_down = stay_down;

    if args.ssh.dry_run && !obstacles.is_empty() {
        plan.lines(&survey.fleet).iter().for_each(|line| session.progress(line));
        let verdict = if args.from.is_some() { "the backup is intact, but " } else { "" };
        obstacles[0].text.insert_str(0, &format!("{verdict}the real run would stop:\n  "));
    }
    fail_with(&obstacles).map(|()| plan)
}

/// Takes the certificate files that Caddy cannot read on the new host out of the sites' directives. Caddy would
/// reject all sites because of one such file. Returns notes for the plan.
fn drop_missing_certificates(
    session: &Session,
    host: &Destination,
    record: &mut FleetRecord,
) -> Result<Vec<String>, Failure> {
    let mut notes = Vec::new();
    for (name, service) in &mut record.services {
        let Some(site) = &mut service.site else { continue };
        let files = site.certificate_files();
        let requests: Vec<_> = files.iter().map(|path| Request::FindCaddyFile(path)).collect();
        if files.is_empty()
            || session.run(host, "find files", &requests)?.all("found").count() == files.len()
        {
            continue;
        }
        site.drop_certificate_files();
        notes.push(format!(
            "Caddy cannot read the certificate of {name} on the new host, so it requests one. To keep your own, first copy {} there, \
             readable by the group caddy (`groupadd --system --force caddy`); \
             or do so later and run `deployinator setup --service {name} --directives FILE`",
            join(files)
        ));
    }
    Ok(notes)
}

/// The services that need an environment file which the new host lacks.
fn services_without_files(session: &Session, edit: &Edit) -> Result<Vec<ServiceName>, Failure> {
    let mut names = Vec::new();
    for (name, service) in &edit.settings.services {
        for file in service.programs.environment_files.iter().filter(|file| !file.optional) {
            let path = file.path.display().to_string();
            let report = session.run(&edit.host.ssh, "find files", &[Request::FindFile(&path)])?;
            names.extend(report.get("found").is_none().then(|| name.clone()));
        }
    }
    Ok(names)
}

/// The reason why the recovery cannot remove the service again, if there is one.
fn obstacle_to_removal(service: &Service, restored: &FleetRecord) -> Option<&'static str> {
    let has_host = |partner: &ServiceName| restored.placed_services().any(|it| it == partner);
    if service.active().is_some() {
        Some("an open rollout")
    } else if service.is_contract_awaited(has_host) {
        Some("a pending contract")
    } else {
        None
    }
}

fn fail_with(obstacles: &[Failure]) -> Result<(), Failure> {
    collect_all(obstacles.iter().cloned().map(Err::<(), _>)).map(drop)
}

pub(super) fn is_needed(survey: &Survey, args: &Options) -> bool {
    let rebuilt = survey.local.rebuild.as_ref().and_then(|it| it.host.as_ref());
    own_hosts(survey, args).iter().all(|Surveyed { host, .. }| {
        host.is_new()
            || Some(&host.ssh) == rebuilt
            || (args.from.is_some() && host.has_lost_state())
    })
}

/// The login of a lost host may now lead to another fleet.
fn own_hosts<'a>(survey: &'a Survey, args: &Options) -> Vec<&'a Surveyed> {
    let is_stranger = |it: &Surveyed| {
        survey.ca.is_some()
            && args.lost.contains(&it.name)
            && !args.hosts.contains(&it.host.ssh)
            && survey.ca.iter().chain(&survey.former_cas).all(|ca| it.host.is_foreign(Some(ca)))
    };
    survey.hosts.iter().filter(|it| !is_stranger(it)).collect()
}

pub(super) fn plan(survey: &Survey, args: &Options) -> Result<Plan, Failure> {
    let mut old = survey.recorded_names();
    if old.is_empty()
        && let Some(path) = &args.from
    {
        let text = format!(
            "this machine does not know fleet {}, and {} is no backup folder",
            survey.fleet,
            path.display()
        );
        return refuse(
            text,
            "name a dated folder from `deployinator cluster backup --folder DIR`, or select your fleet with `--fleet NAME`",
        );
    }
    if old.is_empty() {
        let text = format!("this machine knows no host of fleet {}", survey.fleet);
        return refuse(
            text,
            "name them: `deployinator recover USER@HOST`. If setup has not created the fleet, see `deployinator status`",
        );
    }
    old.retain(|name| survey.hosts.iter().all(|it| it.name != *name || it.host.is_new()));
    check_lost(survey, args, old.iter())?;

    let hosts = own_hosts(survey, args);
    if hosts.len() > 1 {
        return refuse(
            "no host has the fleet's state, and a rebuild takes one host",
            "name one as USER@HOST; power the others off, and name them with --lost",
        );
    }
    let ([new], [_]) = (&hosts[..], &args.hosts[..]) else {
        return refuse(
            "no host with the fleet's state is left",
            "name one new host, as USER@HOST before the options. Add `--from FILE` if you have a cluster backup",
        );
    };
    let Some(record_date) = survey.spare_date.clone().filter(|_| survey.record.serial > 0) else {
        return refuse(
            "this machine has no record of the fleet's services",
            "repeat your first setup command with `--rebuild`, and with all options of its site",
        );
    };
    let steps = [Step::Rebuild { host: new.name.clone(), record_date }].into();
    Ok(Plan { steps, ..Plan::default() })
}
