//! The output of a successful mutating command.

use model::{HostId, Revision, RolloutId, ServiceName};
use serde_json::{Value, json};

use super::paint::Paint;

/// A command's result, with details and a suggested next step.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Done {
    /// The command's name, such as "hosts drain".
    pub(crate) verb: &'static str,
    pub(crate) services: Vec<ServiceName>,
    pub(crate) revision: Option<Revision>,
    pub(crate) rollout: Option<RolloutId>,
    /// The rollback that the command started.
    pub(crate) rollback: Option<RolloutId>,
    pub(crate) host: Option<HostId>,
    pub(crate) release: Option<String>,
    pub(crate) details: Vec<String>,
    pub(crate) next: String,
}

impl Done {
    pub(crate) fn plain(verb: &'static str) -> Self {
        Self { verb, ..Self::default() }
    }

    pub(crate) fn for_service(
        verb: &'static str,
        service: ServiceName,
        revision: Revision,
    ) -> Self {
        Self::for_services(verb, vec![service], revision)
    }

    pub(crate) fn for_services(
        verb: &'static str,
        services: Vec<ServiceName>,
        revision: Revision,
    ) -> Self {
        Self { verb, services, revision: Some(revision), ..Self::default() }
    }

    /// Appends a line. The first line is the summary.
    #[must_use]
    pub(crate) fn line(mut self, line: impl Into<String>) -> Self {
        self.details.push(line.into());
        self
    }

    /// Sets the suggested next step.
    #[must_use]
    pub(crate) fn next(self, next: impl Into<String>) -> Self {
        Self { next: next.into(), ..self }
    }

    pub(super) fn text(&self, paint: Paint) -> String {
        let mut lines = self.details.iter();
        let mut text = lines.next().cloned().unwrap_or_else(|| self.verb.to_owned());
        for line in lines {
            text.push_str("\n  ");
            text.push_str(line);
        }
        if !self.next.is_empty() {
            text.push_str(&format!("\n  {} {}", paint.faint("next:"), self.next));
        }
        text
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "item": "done",
            "verb": self.verb,
            "services": self.services,
            "host": self.host,
            "release": self.release,
            "rollout": self.rollout.map(|rollout| rollout.to_string()),
            "rollback": self.rollback.map(|rollback| rollback.to_string()),
            "revision": self.revision,
            "text": self.details,
            "next": self.next,
        })
    }
}
