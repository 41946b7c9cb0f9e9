//! Reads an alarm from a program's exit code.

use model::{
    HostId,
    planner::{AlarmQuery, AlarmReading},
};

use crate::Program;

const EXIT_FIRING: i32 = 1;

/// Runs the program once. Exit code 0 is quiet, 1 is firing, and any other result is unknown.
pub async fn read_alarm(program: &Program, query: &AlarmQuery) -> AlarmReading {
    let names = |hosts: &[HostId]| hosts.iter().map(HostId::as_str).collect::<Vec<_>>().join(" ");
    let call = program.call(|command| {
        command
            .env("DEPLOYINATOR_SERVICE", query.service.as_str())
            .env("DEPLOYINATOR_ALARM", &query.alarm.name)
            .env("DEPLOYINATOR_CHANGED", names(&query.changed))
            .env("DEPLOYINATOR_UNCHANGED", names(&query.unchanged));
    });
    match call.await {
        Ok(_) => AlarmReading::Quiet,
        Err(failure) if failure.exit_code == Some(EXIT_FIRING) => AlarmReading::Firing,
        Err(failure) => AlarmReading::Unknown { reason: failure.text },
    }
}
