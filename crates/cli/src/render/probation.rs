//! The probation of a followed push.

use api::{
    Exit,
    v1::{Probation, StatusResponse},
};
use model::{RolloutId, ServiceName};
use serde_json::json;

use super::{Printer, ids::shortened, warn};

impl Printer {
    /// Says that the push is on probation, or has failed it. `watch_command` follows the push.
    pub(crate) fn probations(
        &mut self,
        status: &StatusResponse,
        push: RolloutId,
        watch_command: Option<&str>,
    ) {
        if let Some(now_live) = self.deploy.now_live.take() {
            self.progress(&format!("{push} completed: {now_live}"));
        }

        let mut running = Vec::new();
        for service in &status.services {
            match &service.probation {
                Some(it) if it.rollout != push.0 => (),
                Some(it) if it.has_failed() => {
                    warn(&it.summary());
                    break;
                }
                Some(it) => running.push((&service.service, &it.text)),
                None => (),
            }
        }

        let Some((_, first)) = running.first() else { return };
        if running.len() > 1 && running.iter().all(|(_, text)| text == first) {
            self.progress(&format!("the release {first}"));
        } else {
            running.iter().for_each(|(service, text)| self.progress(&format!("{service} {text}")));
        }
        if let Some(command) = watch_command.filter(|_| !self.deploy.events.is_brief) {
            self.progress(&format!("to wait for its end: `{command} --until stable`"));
        }
    }

    pub(crate) fn probation_ended(
        &mut self,
        service: &ServiceName,
        probation: &Probation,
        exit: Exit,
    ) {
        self.end_live_view();
        let json = || json!({ "item": "probation_ended", "service": service, "probation": probation, "exit_code": exit.code() });
        let summary = shortened(&probation.summary());
        let result = match (exit, probation.rollback) {
            (_, None) => "",
            (Exit::Failed, _) => ", which has completed",
            _ => ", which did not succeed. The cause may be outside the release",
        };
        let next = match &probation.failed_service {
            Some(name) => format!(
                "`deployinator status {name}` shows its state, and `deployinator logs --service {name}` its output"
            ),
            None => "see what ended it: `deployinator events`".to_owned(),
        };
        let aftermath =
            self.deploy.aftermath.take().map(|it| format!("\n  {}", self.with_commits(&it)));
        let result = result.to_owned() + &aftermath.unwrap_or_default();
        self.print(json, |paint| match exit {
            Exit::Done => paint.good(&summary),
            _ => format!("{}{result}\n  next: {next}", paint.bad(&summary)),
        });
    }
}
