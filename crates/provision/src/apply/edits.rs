//! Changes the hosts' configuration files: checks a draft on every host, applies it to one host at
//! a time, and restores the old files on a host where that fails.

use std::collections::BTreeSet;

use api::Failure;
use atomicfile::PRIVATE;
use model::orphan_notice;

use crate::{
    Report, Request, Session, collect_all,
    failures::with_note,
    inspect::facts::Host,
    plan::{Edit, summary},
    record::files::{CONFIG_DIR, ConfigFiles},
    ssh::request::Action,
};

impl Edit {
    /// The requests that change the files from `from` to `to`, and make a running agent load them.
    fn requests<'a>(
        &self,
        session: &Session,
        from: &ConfigFiles,
        to: &'a ConfigFiles,
    ) -> Vec<Request<'a>> {
        let mut requests = Request::replace_files(CONFIG_DIR, PRIVATE, &from.0, &to.0);
        if self.host.facts.is_running {
            let action =
                if self.needs_restart { Action::RestartAgent } else { Action::ReloadAgent };
            requests.insert(0, Request::Schedule(action));
            requests.extend([
                Request::Check,
                Request::Refresh { socket: session.rejoin_socket(&self.host) },
            ]);
        }
        requests
    }

    /// Writes the files, which must have passed [`check`]. After a failure, the host gets its old
    /// ones back.
    pub(crate) fn write(&self, session: &Session) -> Result<(), Failure> {
        if !self.is_change() {
            return Ok(());
        }
        if !self.host.is_new() {
            session.progress(&format!("{}: {}", self.host.name(), summary::refreshing(self)));
        }

        let before = &self.host.facts.files;
        let change = self.requests(session, before, &self.after);
        let undo = self.requests(session, &self.after, before);
        let report = apply_or_restore(session, &self.host, "configuration", &change, &undo)?;
        if report.get("not-restarted").is_some() {
            session.warn(&format!(
                "{}: its agent needs a restart, which would kill its services: set KillMode=process",
                self.host.name()
            ));
        }
        Ok(())
    }
}

/// Runs `change`, and `undo` if that fails. `subject` names the files in messages.
pub(crate) fn apply_or_restore(
    session: &Session,
    host: &Host,
    subject: &str,
    change: &[Request<'_>],
    undo: &[Request<'_>],
) -> Result<Report, Failure> {
    session.run(&host.ssh, &format!("apply the {subject}"), change).map_err(|error| {
        session.progress(&format!("{}: restoring its {subject}", host.name()));
        let outcome = match session.run(&host.ssh, &format!("restore the {subject}"), undo) {
            Ok(_) => format!("{} has its old {subject} again", host.name()),
            Err(error) => Failure::from(error).text,
        };
        with_note(error, &outcome)
    })
}

/// Lets each host's own agent check a temporary copy of the new files, and prints the warnings that
/// are new.
pub(crate) fn check<'a>(
    session: &Session,
    edits: impl IntoIterator<Item = &'a Edit>,
) -> Result<(), Failure> {
    let checked =
        collect_all(edits.into_iter().filter(|edit| edit.is_change()).map(|Edit { host, after, .. }| {
            session.progress(&format!("{}: checking the new configuration", host.name()));
            let mut requests = vec![Request::BeginDraft];
            requests
                .extend(after.0.iter().map(|(name, text)| Request::Draft { name, content: text.as_bytes() }));
            requests.push(Request::CheckDraft);
            let report = session.run(&host.ssh, "check the configuration", &requests).map_err(|error| {
                error
                    .or_next("correct the file; if the agent is too old for it: `deployinator hosts upgrade`")
            })?;
            let old: BTreeSet<&str> = report.all("old-warning").collect();
            // If the draft removes a service, the agent warns that the service is no longer in its
            // configuration. That is intended here, so the warning is omitted.
            let is_new = |it: &&str| !old.contains(it) && orphan_notice::service(it).is_none();
            for warning in report.all("warning").filter(is_new) {
                session.warn(&format!("{}: {warning}", host.name()));
            }
            Ok(())
        }));
    checked.map(drop)
}
