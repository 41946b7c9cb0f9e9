//! Carries out the plan. Hosts are handled one at a time, so that SSH prompts do not mix and a majority of the
//! agents keeps running.

use api::Exit;
use atomicfile::{PRIVATE, PUBLIC};

use super::{
    files::{CONFIG_DIR, UNIT_DIR},
    local::TlsFiles,
    plan::{HostPlan, Refresh},
    programs::Program,
    ssh::{Requests, Ssh},
};
use crate::{
    failure::Failure,
    render::{Printer, warn},
};

/// Copies the programs to a temporary folder on each host, and runs them there. A failure removes all copies.
pub(super) fn stage(
    printer: &mut Printer,
    ssh: &Ssh,
    plans: &[HostPlan],
    programs: &[Program],
) -> Result<(), Failure> {
    let mut requests = Requests::default();
    for program in programs {
        requests.push_file("stage", program.name, 0o755, &program.content);
    }
    requests.push("try-programs", "");
    let hosts: Vec<_> = plans.iter().map(|plan| &plan.host).filter(|host| host.needs_programs()).collect();
    for (index, host) in hosts.iter().enumerate() {
        printer.progress(&format!(
            "{}: copying the programs (host {} of {})",
            host.name(),
            index + 1,
            hosts.len()
        ));
        let Err(mut failure) = ssh.run(&host.ssh, "copy and run the programs", &requests) else { continue };
        for host in &hosts[..=index] {
            if let Err(failure) =
                ssh.run(&host.ssh, "remove the temporary copies", &Requests::single("discard-programs", ""))
            {
                warn(&failure.text);
            }
        }
        let next = if failure.text.contains("cannot write") || failure.text.contains("mkdir") {
            "make sure that /usr/local/bin is writable and has free space"
        } else {
            "name a folder with builds that run there: `--programs FOLDER`; those of `cargo xtask package` need only glibc 2.34"
        };
        failure.next.get_or_insert_with(|| next.to_owned());
        return Err(failure);
    }
    Ok(())
}

/// Installs everything, but starts nothing.
pub(super) fn install(ssh: &Ssh, plan: &HostPlan, tls: &TlsFiles) -> Result<(), Failure> {
    let mut requests = Requests::default();
    if plan.host.needs_programs() {
        requests.push("install-programs", "");
    }
    for account in &plan.accounts {
        requests.push("add-account", account);
    }
    match plan.refresh {
        Some(Refresh::Reload) => requests.push("schedule", "reload"),
        Some(Refresh::Restart) => requests.push("schedule", "restart"),
        None => (),
    }
    for (name, text) in &plan.units {
        requests.push_file("write", &format!("{UNIT_DIR}/{name}"), PUBLIC, text.as_bytes());
    }
    for (name, content) in tls {
        requests.push_file("write", &format!("{CONFIG_DIR}/tls/{name}"), PRIVATE, content);
    }
    for (name, text) in &plan.files {
        // A service's `environment` may contain secrets.
        requests.push_file("write", &format!("{CONFIG_DIR}/{name}"), PRIVATE, text.as_bytes());
    }
    requests.push("check", "");
    let report = ssh.run(&plan.host.ssh, "install", &requests).map_err(incomplete)?;
    for warning in report.all("warning") {
        warn(&format!("{}: {warning}", plan.host.name()));
    }
    Ok(())
}

/// Starts, reloads or restarts the agent, as needed. Waits for a restarted cluster member to rejoin.
pub(super) fn activate(ssh: &Ssh, plan: &HostPlan, is_member: bool) -> Result<(), Failure> {
    let socket = plan.settings.agent.state_dir.join("agent.sock").display().to_string();
    let requests = Requests::single("activate", if is_member { &socket } else { "" });
    ssh.run(&plan.host.ssh, "start the agent", &requests).map(drop).map_err(incomplete)
}

/// A failure after the first change to a host.
pub(super) fn incomplete(failure: Failure) -> Failure {
    let next = format!(
        "{}; then run the same command again to resume",
        failure.next.as_deref().unwrap_or("fix the cause")
    );
    Failure::new(Exit::Failed, failure.text, Some(&next))
}
