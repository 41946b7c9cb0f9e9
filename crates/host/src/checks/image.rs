//! Checks that this host can run a container image.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt as _,
    path::Path,
    process::{Command, Stdio},
};

use config::{Definition, Programs, Service};
use ociimage::{Directory, Files as _, Platform};
use ports::supervisor::{Container, Mount};
use supervisor::container::{self, Mode, Spec};

use super::has_acl;
use crate::{
    images::{self, Image},
    own_program,
    resolved::{Program, ResolvedService},
};

/// The lowest port on which an image can listen.
pub(super) fn lowest_port() -> u16 {
    let lowest = fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start").ok();
    lowest.and_then(|text| text.trim().parse().ok()).unwrap_or(config::FIRST_UNPRIVILEGED_PORT)
}

/// Why this host cannot run any image for the service: it cannot run containers, or the service's
/// port is privileged.
pub(super) fn host_obstacle(service: &Service) -> Option<String> {
    let lowest = lowest_port();
    let low = service.port().into_iter().chain(service.beside).find(|port| *port < lowest);
    let low = low.filter(|_| !service.programs.holds_socket).map(|port| {
        format!("an image cannot listen on port {port}, which is below {lowest}; give the service a higher port, or socket activation")
    });
    images::runtime().err().or(low)
}

/// Checks an unpacked image, and then has runc create its container without starting the program.
pub(super) fn check(
    service: &ResolvedService,
    image: &Image,
    migrates: bool,
) -> Result<(), String> {
    if let Some(obstacle) = obstacle(image, &service.programs, &service.definition) {
        return Err(obstacle);
    }
    // Pass only `PATH`: runc needs no other variable, and its messages could quote a secret.
    let variables = BTreeMap::from([("PATH".to_owned(), service.search_path())]);
    let mut container = image.container(service)?;
    // Skip missing mounts: a persistent folder is created only when the service first starts with
    // it.
    container.mounts.retain(|mount| mount.source.exists());
    let spec = Spec::new(container, service.working_directory(), Mode::Trial);
    let serve = service.argv(Program::Serve).map_err(|error| error.to_string())?;
    try_create_container(&spec, &serve, &variables)?;
    // Do not require a migration command: another service of the release may be the one that
    // migrates.
    match service.argv(Program::Migrate) {
        Ok(migrate) if migrates && migrate.first() != serve.first() => {
            try_create_container(&spec, &migrate, &variables)
        }
        _ => Ok(()),
    }
}

fn obstacle(image: &Image, programs: &Programs, definition: &Definition) -> Option<String> {
    let platform = Platform::native();
    let built_for = &image.config.architecture;
    if !platform.can_run(built_for) {
        return Some(format!(
            "the image is for linux/{}, but this host is {platform}; build it with --platform {platform}",
            built_for.escape_debug()
        ));
    }
    if definition.holds_socket.unwrap_or(programs.holds_socket)
        && Directory(&image.root).find_program("/bin/sh", Path::new("/"), "").is_none()
    {
        return Some(
            "socket activation needs /bin/sh in the image; add a shell, or remove socket = \"held\"".into(),
        );
    }
    programs.mounts.iter().find_map(|mount| mount_obstacle(mount, image))
}

fn mount_obstacle(Mount { source, is_writable, .. }: &Mount, image: &Image) -> Option<String> {
    let path = source.display();
    let account = image.account();
    let Ok(metadata) = source.metadata() else {
        return Some(format!("{path} does not exist; create it, or change service.NAME.mounts"));
    };
    let is_own = |id: u32| (image.first_id..image.first_id + Container::IDS).contains(&id);
    let (needed, verb) = if *is_writable { (0o2, "write to") } else { (0o7, "use") };
    let has_access = is_own(metadata.uid())
        || is_own(metadata.gid())
        || metadata.mode() & needed != 0
        || has_acl(source);
    (!has_access).then(|| {
        format!(
            "the image cannot {verb} {path}, because its user has the id {0} on this host; run `chown -R {1} {path}`, or \
             grant that id access with setfacl",
            account.uid, account.user
        )
    })
}

fn try_create_container(
    spec: &Spec,
    argv: &[String],
    variables: &BTreeMap<String, String>,
) -> Result<(), String> {
    let run = || {
        let mut init = Command::new(own_program::keeper());
        init.arg(container::SUBCOMMAND).args(argv).env_clear().envs(spec.environment(variables)?);
        init.stdin(Stdio::null()).output()
    };
    // Ignore a failure to spawn, as from a lack of memory or processes. The real start will report
    // it.
    let Some(output) = run().ok().filter(|output| !output.status.success()) else { return Ok(()) };
    let stderr = String::from_utf8_lossy(&output.stderr);
    let reason =
        stderr.lines().last().and_then(|line| line.strip_prefix(container::init::ERROR_PREFIX));
    reason.map_or(Ok(()), |why| {
        Err(format!("the image cannot be started: {}", model::output::sanitize(why)))
    })
}
