//! Records and starts the service or its migration.

use std::io;

use super::{
    exec::{self, Input, Streams},
    notify::NotifySocket,
    state::Keeper,
};
use crate::{
    logs::Writer,
    processes::{self, Identity},
    protocol::KeeperReply,
    record::{Run, Stage},
};

impl Keeper {
    /// Starts the current run of `writer`. The run is first persisted as [`Stage::Spawning`]; if
    /// that write fails, only a service with `auto_restart` starts. On error, the caller must
    /// restore the record and publish it.
    pub(super) fn start_run(&mut self, writer: Writer) -> Result<Identity, KeeperReply> {
        let Some(mut launch) = self.run(writer).map(|run: &Run| run.launch.clone()) else {
            return Err(KeeperReply::fault(
                "start a program",
                &io::Error::other("no run was recorded"),
            ));
        };
        // The record stores the kill mode outside the launch, but a container's init needs it.
        launch.options.kill_mode = self.kill_mode(writer);
        let attempted = format!("start {}", launch.program.display());
        let environment = exec::prepare(&launch).map_err(|problem| KeeperReply::Fault {
            permanent: true,
            attempted: attempted.clone(),
            problem,
        })?;
        let socket = match writer {
            Writer::Service => self
                .socket
                .fd_for_child(launch.options.socket)
                .map_err(|e| KeeperReply::fault(&attempted, &e))?,
            Writer::Migration => None,
        };
        self.record.attempts += 1;
        if writer == Writer::Service {
            let notify_state = self.prepare_notify(&launch.options);
            let notify_state = notify_state
                .map_err(|e| KeeperReply::fault(format!("{attempted}: listen to it"), &e))?;
            if let Some(service) = &mut self.record.service {
                service.notify = notify_state;
            }
        }
        let stage = pre_exec_stage().map_err(|e| KeeperReply::fault(&attempted, &e))?;
        self.set_stage(writer, stage);
        // A service with `auto_restart` has served before, so start it even if the write fails. The
        // write is retried.
        let may_go_unrecorded = writer == Writer::Service
            && self.record.service.as_ref().is_some_and(|service| service.auto_restart);
        self.save().or_else(|e| {
            if may_go_unrecorded { Ok(()) } else { Err(KeeperReply::fault(&attempted, &e)) }
        })?;
        let is_task = |name: &str| match launch.environment.get("DEPLOYINATOR_TASK") {
            Some(task) => task == name,
            None => launch.program.ends_with(format!("bin/{name}")),
        };
        let task = (writer == Writer::Migration && !is_task("migrate"))
            .then(|| if is_task("contract") { "contract" } else { "backup" });
        let log = match self.logs.create(
            writer,
            launch.fence,
            self.record.attempts,
            &launch.release,
            task,
        ) {
            Err(error) if may_go_unrecorded => {
                tracing::error!(%error, "failed to create a log; the output of this run is discarded");
                std::fs::File::options().write(true).open("/dev/null")
            }
            log => log,
        };
        let log = log.map_err(|e| KeeperReply::fault(&attempted, &e))?;
        self.slot_mut(writer).output = log.try_clone().ok();
        self.reserve_log_space(writer);
        self.start_recording(writer);
        let notify_socket = self.notify_socket.as_ref().filter(|_| writer == Writer::Service);
        let output = log.try_clone().map_err(|e| KeeperReply::fault(&attempted, &e))?.into();
        let streams = Streams {
            input: socket.map_or(Input::Empty, Input::Socket),
            output,
            errors: log.into(),
            notify: notify_socket.map(NotifySocket::address),
        };
        let identity = exec::start(&launch, &environment, self.cgroup(writer).as_ref(), streams)?;
        tracing::info!(pid = identity.pid, program = %launch.program.display(), fence = %launch.fence, "started");
        self.slot_mut(writer).set_running(identity, None);
        self.slot_mut(writer).environment = Some(environment);
        self.set_stage(writer, Stage::Running(identity));
        self.next_log_poll_at = std::time::Instant::now();
        Ok(identity)
    }
}

/// The marker that lets the next keeper determine whether the exec happened.
fn pre_exec_stage() -> io::Result<Stage> {
    let session = rustix::process::getsid(None)?.as_raw_nonzero().get().cast_unsigned();
    Ok(Stage::Spawning { session, ticks: processes::ticks() })
}
