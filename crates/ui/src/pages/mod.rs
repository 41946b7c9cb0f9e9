//! Renders pages from a snapshot. `html!` escapes every value, and nothing here bypasses that.
//!
//! The script matches elements by `id`, so each element that can move or be expanded has one.

mod activity;
mod advice;
mod chart;
mod failures;
mod gates;
mod hosts;
mod jobs;
mod layout;
mod overview;
mod rollback;
mod rollout;
mod service;
mod steps;
mod widgets;

use maud::{Markup, html};

use crate::{route::Route, snapshot::Snapshot};

/// The inputs of one rendering.
pub(crate) struct Page<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) token: &'a str,
    /// A random id of this server process, which the browser never sends, so no other program can
    /// learn it. The page's script compares it to detect that another program has taken over
    /// the port.
    pub(crate) instance: &'a str,
    pub(crate) fleet_options: &'a [String],
    /// Disables the truncation of long lists.
    pub(crate) shows_all: bool,
}

impl Page<'_> {
    /// `None` if the service or rollout does not exist.
    pub(crate) fn render(&self, route: Route<'_>) -> Option<Markup> {
        let snapshot = self.snapshot;
        let (state, content) = match route {
            Route::Overview => (snapshot.state(), overview::render(self)),
            Route::Service(name) => {
                let service = snapshot.status.service(name)?;
                (snapshot.state_of(service), service::render(self, service))
            }
            Route::Rollout(name, id) => {
                let service = snapshot.status.service(name)?;
                let rollout = snapshot.rollouts(service).into_iter().find(|it| it.id == id)?;
                (snapshot.state_of(service), rollout::render(self, service, rollout))
            }
        };
        let problem =
            overview::quiet_problem(snapshot).filter(|_| matches!(route, Route::Overview));
        let title = problem.as_deref().unwrap_or(widgets::state(state).1);
        Some(layout::document(self, route, title, &content))
    }

    pub(crate) fn not_found(&self) -> Markup {
        let hint = html! {
            "The fleet has no such service or rollout. " a href=(self.link(Route::Overview)) { "Show all services" }
        };
        layout::document(
            self,
            Route::Overview,
            "Not found",
            &widgets::hero(widgets::Tone::Unknown, "Not found", &hint),
        )
    }

    fn link(&self, route: Route<'_>) -> String {
        format!("/{}/{}", self.token, route.path())
    }

    /// The maximum number of list entries to show.
    fn limit(&self, default: usize) -> usize {
        if self.shows_all { usize::MAX } else { default }
    }
}
