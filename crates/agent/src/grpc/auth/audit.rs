//! The audit trail: one line of JSON for each call that needs more than the viewer role, regardless
//! of the log filter.

use std::{
    io::Write as _,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use api::refusal;
use config::LogFormat;
use model::{
    fleet::{Caller, Mutation},
    key::KeyId,
};
use serde_json::{Value, json};
use tonic::Status;

use crate::log_record::Record;
use host::clock;

/// The caller, as recorded in an audit line.
#[derive(Debug, Clone)]
pub(crate) struct Subject {
    pub(crate) caller: Caller,
    pub(crate) identity: String,
    pub(crate) key: Option<KeyId>,
}

impl Subject {
    pub(crate) fn write_line(
        &self,
        call: &str,
        mutation: Option<&Mutation>,
        source: Option<&str>,
        result: &str,
    ) {
        write(&self.line(call, mutation, source, result));
    }

    fn line(
        &self,
        call: &str,
        mutation: Option<&Mutation>,
        source: Option<&str>,
        result: &str,
    ) -> Value {
        json!({
            "audit": call,
            "at_ms": clock::wall().0,
            "name": self.caller.name,
            "known_by": self.caller.auth_method,
            "identity": self.identity,
            "key": self.key,
            "source": source,
            "act": mutation,
            "result": result,
        })
    }
}

fn write(line: &Value) {
    let _ = write!(Record::new(LogFormat::Json), "{line}");
}

/// The audit line of one call, shared by clones. It is written once, at the latest when the last
/// clone is dropped, so no code path can skip it.
#[derive(Debug, Clone)]
pub(crate) struct Audit(Arc<Mutex<Pending>>);

#[derive(Debug)]
struct Pending {
    call: &'static str,
    subject: Subject,
    source: Option<String>,
    run: Option<Value>,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Due,
    /// The call's audit line is already written. A second one is written only if the call fails.
    Announced,
    Closed,
}

impl Audit {
    /// Creates the audit record of a call. Nothing is written unless `is_audited` is set.
    pub(crate) fn new(call: &'static str, subject: Subject, is_audited: bool) -> Self {
        let state = if is_audited { State::Due } else { State::Closed };
        Self(Arc::new(Mutex::new(Pending { call, subject, source: None, run: None, state })))
    }

    /// Records the directory or URL that the call makes the agent read.
    pub(crate) fn set_source(&self, source: &str) {
        self.lock().source = Some(source.to_owned());
    }

    /// Records the run that the call starts, reads or stops.
    pub(crate) fn set_run(&self, service: &str, id: &str, command: Option<&[String]>) {
        self.lock().run = Some(json!({ "service": service, "id": id, "command": command }));
    }

    /// Writes the line before the result is known, for a call that may outlast this process.
    pub(crate) fn announce(&self) {
        self.lock().write(None, "allowed", State::Announced);
    }

    /// Marks the call as a repeat of one that is already audited.
    pub(crate) fn mark_repeat(&self) {
        self.lock().state = State::Announced;
    }

    /// Writes the line with the call's result.
    pub(crate) fn finish<T>(&self, mutation: Option<&Mutation>, outcome: &Result<T, Status>) {
        let mut pending = self.lock();
        let result = match outcome {
            Ok(_) if pending.state == State::Announced => return,
            Ok(_) => "done".to_owned(),
            Err(status) if refusal::is_result_unknown(status) => {
                format!("unknown: {}", status.message())
            }
            Err(status) => format!("refused: {}", status.message()),
        };
        pending.write(mutation, &result, State::Closed);
    }

    /// Adds the result of an announced call whose work has outlasted its handler.
    pub(crate) fn conclude(&self, error: Option<&str>) {
        let result = error.map_or("done".to_owned(), |error| format!("refused: {error}"));
        self.lock().write(None, &result, State::Closed);
    }

    fn lock(&self) -> MutexGuard<'_, Pending> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Pending {
    fn write(&mut self, mutation: Option<&Mutation>, result: &str, next_state: State) {
        if self.state != State::Closed {
            let mut line = self.subject.line(self.call, mutation, self.source.as_deref(), result);
            if let Some(run) = &self.run {
                line["run"] = run.clone();
            }
            write(&line);
            self.state = next_state;
        }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if self.state == State::Due {
            self.write(None, "unknown: the caller hung up", State::Closed);
        }
    }
}
