//! Probes a service by running a command. The probe passes if the command exits with 0.
//!
//! Guarantees: only one probe runs at a time. [`process`] kills any processes that a probe leaves
//! running. Out of scope: shell syntax. A command that needs a shell must invoke one explicitly.

use std::{
    os::unix::process::CommandExt as _, path::Path, process::Command, sync::Arc, time::Duration,
};

use ports::prober::ProbeFailure;
use subprocess::process::{self, Stdout};
use tokio::{sync::Mutex, task};

use crate::{CommandContext, Launcher, ResolveContext};

/// Runs programs, one at a time.
pub(crate) struct Runner {
    context: Arc<ResolveContext>,
    lock: Mutex<()>,
}

impl Runner {
    pub(crate) fn new(context: Arc<ResolveContext>) -> Self {
        Self { context, lock: Mutex::new(()) }
    }

    /// Waits for any running probe to finish, then runs `argv`.
    pub(crate) async fn run(&self, argv: &[String], timeout: Duration) -> Result<(), ProbeFailure> {
        let [program, arguments @ ..] = argv else {
            return Err(ProbeFailure::NotRun("the command is empty".into()));
        };
        let _guard = self.lock.lock().await;
        let failed = |why: String| ProbeFailure::NotRun(format!("run {program}: {why}"));
        let resolve = self.context.clone();
        let resolved = task::spawn_blocking(move || resolve())
            .await
            .map_err(|error| failed(error.to_string()))?;
        let context = resolved.map_err(failed)?;
        let finished =
            process::run(command(program, arguments, &context), Stdout::Messages, timeout).await;
        let finished = finished.map_err(|error| failed(process::reason(&error)))?;
        if let Some(Launcher { start_failure: (code, prefix), .. }) = context.launcher
            && finished.status.and_then(|status| status.code()) == Some(code.into())
            && let Some(why) =
                finished.message.as_deref().and_then(|line| line.strip_prefix(prefix))
        {
            return Err(failed(why.to_owned()));
        }
        let Some(failure) = finished.failure() else { return Ok(()) };
        let quoted = |line: String| format!(": {line}");
        let message =
            format!("{program} {failure}{}", finished.message.map(quoted).unwrap_or_default());
        match finished.status {
            Some(_) => Err(ProbeFailure::Failed(message)),
            None => Err(ProbeFailure::TimedOut(message)),
        }
    }
}

fn command(program: &str, arguments: &[String], context: &CommandContext) -> Command {
    let mut command =
        Command::new(context.launcher.as_ref().map_or(Path::new(program), |it| &it.program));
    if let Some(launcher) = &context.launcher {
        command.args([launcher.argument, program]);
    }
    if let Some(account) = &context.account {
        // This also drops all supplementary groups.
        command.uid(account.uid).gid(account.gid);
    }
    command
        .args(arguments)
        .env_clear()
        .envs(&context.environment)
        .current_dir(context.working_directory.as_deref().unwrap_or(Path::new("/")));
    command
}
