//! `fleets add --from`: takes over a fleet from a copy of the folder that `setup` keeps on another
//! machine.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::Path,
};

use provision::{
    join,
    local::{LocalState, RECORD_FILE, Record, certificates_folder, failed, lock},
    saved_fleets::Fleets,
};
use tls::Kind;

use crate::{
    args::{self, GlobalOptions},
    commands::shared::{connection::invalid_agents, session},
    failure::Failure,
    render::{Done, set_fleet_options},
};

pub(super) fn run(
    fleets: Fleets,
    name: &str,
    copy: &Path,
    dry_run: bool,
    common: &GlobalOptions,
) -> Result<Done, Failure> {
    let read = |file: &str| {
        fs::read_to_string(copy.join(file)).map_err(|error| {
            let next =
                "name a copy of ~/.config/deployinator/setup/FLEET from the machine that ran setup";
            Failure::usage(format!("read {}: {error}", copy.join(file).display()), next)
        })
    };
    let mut record: Record = serde_json::from_str(&read(RECORD_FILE)?)
        .map_err(failed("read", &copy.join(RECORD_FILE)))?;
    let ca = read("ca/ca.crt")?;
    let folder = fleets.setup_folder(name);
    let extra_agents =
        args::agents_from_option::<api::Address>(&common.agents).map_err(invalid_agents)?;
    let has_joined = fleets.replaceable(name, &ca, "give that name in place of FLEET")?.is_some();
    if fs::read_to_string(folder.join("ca/ca.crt")).is_ok_and(|own| !ca.contains(own.trim())) {
        let text = format!("{} has the CA of another fleet", folder.display());
        let next = "choose another name for this one; or, if the fleet has a new CA, move that folder elsewhere, and try again";
        return Err(Failure::rejected(text, next));
    }
    if !has_joined && !copy.join("people").join(record.admin.as_str()).join("tls.key").exists() {
        let next = "first get a certificate of your own from an admin: `deployinator people join`";
        return Err(Failure::rejected(
            format!("{} has no key of {}", copy.display(), record.admin),
            next,
        ));
    }
    if dry_run {
        let hosts = join(record.hosts.iter().map(|host| &host.name));
        let plan = format!(
            "copy {} to {}, and save fleet {name} with {hosts}",
            copy.display(),
            folder.display()
        );
        return Ok(session::dry_run(Done::plain("fleets add --dry-run").line(plan)));
    }
    if fs::canonicalize(copy).ok() != fs::canonicalize(&folder).ok() {
        let _lock = lock(&folder)?;
        update_folder(copy, &folder, &mut record).map_err(failed("write", &folder))?;
    }
    let mut local = LocalState::open(fleets, Some(name), false)?;
    if !local.is_default()? {
        set_fleet_options(format!("--fleet {name}"));
    }
    // Replace the host list with the copy's: a fleet that was saved from an invitation may lack
    // hosts added since.
    local.record.hosts.clear();
    local.record.ssh_config = record.ssh_config;
    let logins = join(record.hosts.iter().map(|host| &host.ssh));
    local.save_hosts(
        record.hosts,
        &extra_agents.iter().map(ToString::to_string).collect::<Vec<_>>(),
    )?;
    let identity = match has_joined {
        true => "you keep your own certificate".to_owned(),
        false => format!(
            "you act as {}, until you get your own certificate: `deployinator people join`",
            record.admin
        ),
    };
    Ok(Done::plain("fleets add")
        .line(format!("this machine can now manage fleet {name}, from {}", folder.display()))
        .line(identity)
        .line(format!(
            "SSH logs in as {logins}; to change that, name each host in `deployinator setup USER@HOST...`"
        ))
        .next("check your access to all hosts: `deployinator setup --dry-run`"))
}

/// Replaces the contents of `folder` with those of `copy`. Keeps this machine's SSH settings, and
/// the folders of people whose private keys are stored here.
fn update_folder(copy: &Path, folder: &Path, record: &mut Record) -> io::Result<()> {
    let own = fs::read(folder.join(RECORD_FILE))
        .ok()
        .and_then(|text| serde_json::from_slice::<Record>(&text).ok());
    record.ssh_config = own.as_ref().and_then(|own| own.ssh_config.clone());
    for own in own.into_iter().flat_map(|own| own.hosts) {
        if let Some(host) =
            record.hosts.iter_mut().find(|host| host.name == own.name && host.agent == own.agent)
        {
            host.ssh = own.ssh;
        }
    }
    for kind in [Kind::Host, Kind::Person] {
        for entry in fs::read_dir(folder.join(certificates_folder(kind))).into_iter().flatten() {
            let path = entry?.path();
            if path.is_dir() && (kind == Kind::Host || !path.join("tls.key").exists()) {
                atomicfile::remove_tree(&path)?;
            }
        }
    }
    copy_folder(copy, folder)
}

/// Copies a folder with owner-only permissions.
fn copy_folder(from: &Path, to: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let source = entry.path();
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_folder(&source, &target)?;
        } else if entry.file_name() != "lock" {
            atomicfile::replace(&target, &fs::read(source)?, atomicfile::PRIVATE)?;
        }
    }
    Ok(())
}
