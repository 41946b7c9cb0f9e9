//! The steps that a backup folder adds to a rebuild. The command line then restores its releases and
//! data.

use std::fs;

use api::Failure;
use model::fleet::Ban;

use super::{
    Options, Plan, Step, refuse,
    survey::{Survey, Surveyed},
};
use crate::{
    Request, Session,
    backup::Folder,
    import::store::save_spare,
    local::{Restore, failed},
    options::Setup,
};

/// For the programs, Caddy, and the agent's reserve.
const BASE_BYTES: u64 = 500_000_000;
/// A release is packed, and an image is unpacked twice.
const RELEASE_FACTOR: u64 = 4;

/// Two fleets may have the same name, but not the same CA.
pub(super) fn check_origin(survey: &Survey, backup: &Folder) -> Result<(), Failure> {
    let mut known = survey.ca.iter().chain(&survey.former_cas);
    if survey.ca.is_none() || known.any(|ca| ca.trim() == backup.index.ca.trim()) {
        return Ok(());
    }
    let text = format!(
        "this backup is of a fleet named {}, with another CA than your fleet {}",
        backup.index.fleet, survey.fleet
    );
    refuse(
        text,
        "select its fleet with `--fleet NAME`. If this machine lacks it, choose a new name, and add `--replace-ca`",
    )
}

/// The new host, if an earlier run has finished its rebuild.
pub(super) fn rebuilt_host<'a>(
    survey: &'a Survey,
    args: &Options,
    backup: &Folder,
) -> Result<Option<&'a Surveyed>, Failure> {
    let Some(restore) = survey.local.unfinished_restore() else { return Ok(None) };
    let host = survey.hosts.iter().find(|Surveyed { host, .. }| {
        args.hosts.first() == Some(&host.ssh)
            && restore.host.as_ref() == Some(&host.ssh)
            && !host.has_lost_state()
    });
    let Some(host) = host else { return Ok(None) };
    if restore.taken_at != backup.index.taken_at {
        let cause = format!("its recovery has begun with the backup of {}", restore.taken_at);
        return Err(host.host.refusal(&cause, "name that backup, or reinstall the host"));
    }
    Ok(survey.local.rebuild.is_none().then_some(host))
}

/// Adds the folder's steps to the plan of a rebuild.
pub(super) fn extend(
    session: &Session,
    survey: &Survey,
    args: &Options,
    backup: &Folder,
    plan: &mut Plan,
) -> Result<(), Failure> {
    plan.steps.insert(step(backup));
    plan.notes
        .extend(backup.state.keyring.bans().keys().map(|ban| format!("ban in the backup: {ban}")));
    plan.notes.extend(backup.skipped_archives());
    if !survey.can_certify || survey.local.pending_ca.is_some() {
        plan.steps.insert(Step::ReplaceCa);
        if !args.replace_ca {
            return refuse("this machine has no working CA of the fleet", super::planner::CA_HINT);
        }
    }
    if survey.ca.is_none() {
        session.local.check_saved_fleet(&backup.index.ca)?;
    }
    Ok(())
}

pub(super) fn check_host(
    session: &Session,
    Surveyed { name, host, .. }: &Surveyed,
    backup: &Folder,
) -> Result<(), Failure> {
    let own = [Ban::Host(name.clone()), Ban::Person(session.local.own_admin().to_string())];
    if let Some(ban) = own.iter().find(|it| backup.state.keyring.bans().contains_key(*it)) {
        return refuse(
            format!("the backup bans {ban}"),
            "use another name; on a new machine, yours comes from the variable USER",
        );
    }
    if host.facts.has_state {
        return Ok(());
    }

    let state_dir = backup.record.files.state_dir();
    let report =
        session.run(&host.ssh, "check its disk", &[Request::InspectDisk(state_dir.clone())])?;
    if report.get("data").is_some() {
        let cause = format!("{state_dir}/data has data, which may be newer than the backup");
        return Err(host.refusal(&cause, "name a newly installed host, or move that folder aside"));
    }
    let index = &backup.index;
    let data: u64 = index.archives.iter().map(|it| index.files[&it.file].bytes).sum();
    let needed = BASE_BYTES + data + RELEASE_FACTOR * index.bytes().saturating_sub(data);
    let free = report.get("free").and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0) * 1024;
    if free < needed {
        let cause = format!(
            "its disk is too small: {state_dir} has room for {} MB, and the backup needs about {} MB",
            free / 1_000_000,
            needed / 1_000_000
        );
        return Err(host
            .refusal(&cause, "free some space, mount a larger disk there, or name another host"));
    }
    Ok(())
}

pub(super) fn step(backup: &Folder) -> Step {
    Step::Restore { taken_at: backup.index.taken_at.clone(), has_secrets: backup.has_secrets() }
}

/// Gives this machine what a rebuild takes from the fleet's folder.
pub(super) fn adopt(
    session: &mut Session,
    backup: &Folder,
    setup: &Setup,
    replaces_ca: bool,
) -> Result<(), Failure> {
    if let Some(restored) = &setup.restored {
        save_spare(session, &restored.former)?;
    }
    let local = &mut session.local;
    let admin = local.own_admin();
    if replaces_ca {
        // By this certificate, a later run recognises the backup, and a host that returns.
        let former = local.folder.join("replaced/backup/ca");
        fs::create_dir_all(&former)
            .and_then(|()| fs::write(former.join("ca.crt"), &backup.index.ca))
            .map_err(failed("write", &former))?;
    }
    if local.record.hosts.is_empty() {
        local.save_hosts(backup.index.hosts.clone(), &[])?;
    }
    if replaces_ca {
        local.begin_ca_replacement(&backup.index.fleet)?;
        local.replace_people(&admin)?;
        local.record.pending_ca = None;
    }
    local.record.restore = Some(Restore {
        taken_at: backup.index.taken_at.clone(),
        restored: Vec::new(),
        host: setup.hosts.first().cloned(),
    });
    local.save()
}

#[cfg(test)]
mod tests {
    use crate::local::Record;

    #[test]
    fn restore_is_unfinished_only_on_its_own_host() {
        for (oldest, expected) in [("root@new", true), ("root@other", false)] {
            let record: Record = serde_json::from_value(serde_json::json!({
                "admin": "ann",
                "formed": true,
                "hosts": [{ "name": "h1", "ssh": oldest, "agent": "192.0.2.1:7100" }],
                "restore": { "taken_at": "night", "restored": [], "host": "root@new" },
            }))
            .unwrap();
            assert_eq!(record.unfinished_restore().is_some(), expected);
        }
    }
}
