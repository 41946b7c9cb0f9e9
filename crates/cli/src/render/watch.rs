//! The streamed output of `watch`, `--wait` and `events`.

use std::{collections::BTreeMap, time::Instant};

use api::v1::{Ended, Event, Gap, Outcome, StatusResponse, event::Detail};
use model::{RolloutId, ServiceName};

use super::{Printer, advise, advise_json, dates, ids, json, lay_out, live, paint, status, text};

impl Printer {
    pub(crate) fn event(&mut self, event: &Event) {
        if self.json {
            self.write(&advise_json(json::event(event)).to_string());
        } else if self.details || !matches!(event.detail, Some(Detail::Granted(_))) {
            let text = if self.details {
                event.text.clone()
            } else {
                api::sentences::in_plain_words(&event.text)
            };
            let sentence =
                event.service.as_ref().map(|name| format!("{name}: ")).unwrap_or_default()
                    + &ids::shortened(&text);
            if let Some(heading) = self.days.before(event.at_ms, dates::now_ms()) {
                self.line(&self.paint.strong(&heading));
            }
            let text = text::event(&Event { text: sentence, ..event.clone() }, self.paint);
            self.wrapped_line(&text, text::EVENT_INDENT);
        }
    }

    pub(crate) fn gap(&mut self, gap: &Gap) {
        self.deploy.timeline.record_gap();
        if self.json {
            self.write(&json::gap(gap).to_string());
        } else {
            let resumes_at = gap.resumes_at.unwrap_or_default();
            self.line(&format!("(some events before {resumes_at} are no longer kept)"));
        }
    }

    /// Removes the live view, because the rollout's result says the same.
    pub(crate) fn erase_live_view(&mut self) {
        if let Some(live) = self.live.as_mut().filter(|_| self.deploy.events.is_brief) {
            live.draw("");
        }
    }

    /// A replay has no live view, because the status is not that of its time.
    pub(crate) fn live_status(&mut self, status: &StatusResponse, is_replay: bool) {
        status.services.iter().for_each(|it| self.names.add_service(it));
        self.names_services = status.services.len() > 1;
        if let Some(live) = self.live.as_mut().filter(|_| !is_replay) {
            let mut status = status.clone();
            let shown_services: Vec<String> =
                status.services.iter().map(|it| it.service.clone()).collect();
            for service in &mut status.services {
                // Hide the holds of an ended rollout, which the leader may report for another
                // moment. Also hide holds that wait for another service of this
                // joint push, because the view already shows that service.
                let has_rollout = service.active.is_some();
                service.holds.retain(|hold| {
                    let awaits_shown_service = hold.name == "other_service"
                        && hold.behind.as_ref().is_none_or(|it| shown_services.contains(it));
                    (has_rollout || hold.rollout.is_none()) && !awaits_shown_service
                });
            }
            let mut frame = status::live_view(&status, self.paint, live::width());
            if !self.details {
                frame = self.names.apply(&frame);
            }
            live.draw(&paint::copyable(&advise(&frame), live::width()));
        }
    }

    pub(crate) fn connection_lost(&mut self, attempt: &api::Attempt) {
        if self.json {
            let agent = attempt.address.to_string();
            return self.write(
                &json!({ "item": "lost", "agent": agent, "reason": attempt.reason }).to_string(),
            );
        }
        self.line(&format!("(lost {}: {}; trying another agent)", attempt.address, attempt.reason));
    }

    /// Reports that the status is temporarily unavailable.
    pub(crate) fn status_unavailable(&mut self, notice: &api::WaitNotice) {
        let api::WaitNotice { reason, lasted, left } = notice;
        if self.json {
            let left = left.map(|left| left.as_millis());
            let line = json!({ "item": "waits", "text": reason, "lasted_ms": lasted.as_millis(), "left_ms": left });
            self.write(&line.to_string());
            return;
        }
        let retry_note = match left {
            Some(left) => format!("retrying for another {}", text::seconds(api::millis(*left))),
            None => "retrying until the timeout".to_owned(),
        };
        let line = self.paint.bad(&format!("({reason}; {retry_note})"));
        self.wrapped_line(&line, 4);
    }

    /// `states` describes the services of a joint push better than their outcomes do.
    pub(crate) fn ended(
        &mut self,
        service: &ServiceName,
        ended: &Ended,
        states: &BTreeMap<String, String>,
    ) {
        self.end_live_view();
        if self.json {
            self.write(&json::ended(ended).to_string());
        } else {
            // The command may follow another rollout next.
            let started = std::mem::replace(&mut self.deploy.started, Instant::now());
            let took = std::mem::take(&mut self.deploy.timeline)
                .summary(started.elapsed(), self.names_services && self.details)
                .filter(|_| ended.exit() == 0);
            let mut ended = self.deploy.failures.record_result(service, ended);
            let aftermath = self.deploy.aftermath.take();
            let is_short = (ended.exit() == 0 || aftermath.is_some()) && !self.details;
            if aftermath.is_some() {
                // The events have shown each failure, and the reason repeats the first.
                ended.failures.retain(|it| !it.tail.is_empty());
                if ended.rollback_outcome == Some(Outcome::Completed.into()) {
                    ended.rollback = None;
                }
            }
            if is_short {
                ended.services.clear();
            }
            if let Some(now_live) = self.deploy.now_live.take().filter(|_| ended.reason.is_empty())
            {
                ended.reason = now_live;
            }

            let log_commands = self.deploy.failures.commands();
            let mut text = text::ended(
                &ended,
                states,
                service.is_system(),
                took.or(aftermath),
                &log_commands,
                self.paint,
            );
            if !is_short {
                text = format!(
                    "{text}\n  {}",
                    self.paint.faint(&format!("exit code {}", ended.exit()))
                );
            }
            let text = lay_out(&self.with_commits(&text), live::width(), 6);
            self.write(text.trim_end());
        }
    }

    /// Ends a watch with `--until canary`.
    pub(crate) fn canary(
        &mut self,
        service: &ServiceName,
        rollout: Option<RolloutId>,
        watch_command: &str,
    ) {
        self.end_live_view();
        let json = || {
            let rollout = rollout.map(|rollout| rollout.to_string());
            json!({ "item": "canary_soaked", "service": service, "rollout": rollout, "exit_code": 0 })
        };
        self.print(json, |paint| {
            let subject =
                rollout.map_or_else(|| "the rollout".to_owned(), |rollout| rollout.to_string());
            format!(
                "\n{}; {subject} continues; follow it: `{watch_command}`",
                paint.good("the canary wave has soaked")
            )
        });
    }
}
