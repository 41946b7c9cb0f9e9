//! The output of `status --follow`: a screen on a terminal, changes in a pipe, or a JSON document
//! for each change.

mod changes;
mod screen;

use std::time::UNIX_EPOCH;

use api::v1::StatusResponse;
use model::output;

use super::{
    Printer, json, live,
    status::{self, RenderOptions},
    text::date,
};

/// Renders successive statuses.
pub(crate) struct StatusFeed<'a> {
    printer: &'a mut Printer,
    options: RenderOptions,
    redraws: bool,
    last: StatusResponse,
    /// When `last` arrived.
    updated: String,
    is_unavailable: bool,
}

impl<'a> StatusFeed<'a> {
    pub(crate) fn start(printer: &'a mut Printer, first: StatusResponse, all: bool) -> Self {
        let options = printer.status_options(all);
        let redraws =
            printer.live.is_some() && std::env::var_os("TERM").is_none_or(|term| term != "dumb");
        if redraws {
            screen::make_room();
        }
        let mut feed =
            Self { printer, options, redraws, last: first, updated: now(), is_unavailable: false };
        feed.show(None);
        feed
    }

    pub(crate) fn last(&self) -> &StatusResponse {
        &self.last
    }

    pub(crate) fn update(&mut self, status: StatusResponse) {
        let before = std::mem::replace(&mut self.last, status);
        let was_unavailable = std::mem::take(&mut self.is_unavailable);
        self.updated = now();
        self.show(Some(&before).filter(|_| !was_unavailable));
    }

    /// Reports that no agent responds. If the output is piped, prints one line per outage.
    pub(crate) fn unavailable(&mut self, error: &str) {
        let error = output::redact(error);
        let warning =
            self.options.paint.bad(&format!("UNAVAILABLE, retrying: {}", output::sanitize(&error)));
        if self.redraws {
            screen::draw(&self.last, Some(&warning), &self.updated, self.options);
        } else if !self.is_unavailable {
            self.printer.print(
                || json!({ "item": "unavailable", "text": error }),
                |_| format!("--- {}\n{warning}", now()),
            );
        }
        self.is_unavailable = true;
    }

    /// Whether a write to stdout has failed.
    pub(crate) fn is_closed(&self) -> bool {
        self.printer.is_closed()
    }

    fn show(&mut self, before: Option<&StatusResponse>) {
        let status = &self.last;
        if self.redraws {
            screen::draw(status, None, &self.updated, self.options);
        } else if self.printer.json {
            if before
                .is_none_or(|before| changes::comparable(before) != changes::comparable(status))
            {
                let mut document = super::advise_json(json::status(status));
                document["item"] = "status".into();
                self.printer.write(&document.to_string());
            }
        } else {
            let text = before.map_or_else(
                || status::status(status, self.options),
                |before| changes::between(before, status, self.options),
            );
            if !text.is_empty() {
                let text = super::lay_out(text.trim_end(), live::width(), 4);
                self.printer.write(&format!("--- {}\n{text}", self.updated));
            }
        }
    }
}

fn now() -> String {
    format!("{} UTC", date(api::millis(UNIX_EPOCH.elapsed().unwrap_or_default())))
}
