//! The output of `run --detach` and `runs`.

use api::v1::RunStatus;
use serde_json::json;

use super::{Printer, date, format_for_stderr, short, table::Table};

impl Printer {
    /// Only the id goes to standard output, for scripts.
    pub(crate) fn run_detached(&mut self, status: &RunStatus) {
        let RunStatus { run, service, .. } = status;
        self.print(|| json!(status), |_| run.clone());
        if !self.json {
            eprintln!(
                "{}",
                format_for_stderr(&format!(
                    "  next: `deployinator runs logs {run} --service {service} --follow`"
                ))
            );
        }
    }

    pub(crate) fn run_stopped(&mut self, status: &RunStatus) {
        self.print(|| json!(status), |_| format!("{}: {}", status.run, state(status)));
    }

    pub(crate) fn runs(&mut self, runs: &[RunStatus], missing: &[String]) {
        let mut table = Table::new(["RUN", "STATE", "STARTED", "BY", "RELEASE", "COMMAND"]);
        for run in runs {
            let job = if run.job.is_empty() { String::new() } else { format!("job {}: ", run.job) };
            table.row([
                run.run.clone(),
                state(run),
                date(run.began_ms),
                run.started_by.clone(),
                short(&run.release),
                job + &run.command.join(" "),
            ]);
        }
        let text = |paint| if table.is_empty() { "no runs".to_owned() } else { table.text(paint) };
        self.print(|| json!({ "runs": runs, "missing": missing }), text);
    }
}

fn state(status: &RunStatus) -> String {
    match status.exit_code {
        _ if status.running => "running".into(),
        _ if status.timed_out => "timed out".into(),
        _ if status.stopped => "stopped".into(),
        _ if status.not_started => "did not start".into(),
        Some(code) if status.left_processes => format!("exit code {code}, leftovers killed"),
        Some(code) => format!("exit code {code}"),
        None => "result unknown".into(),
    }
}
