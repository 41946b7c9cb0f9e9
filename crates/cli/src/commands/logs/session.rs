//! Reads one log stream per service, and prints them as one.

use std::{cell::RefCell, collections::BTreeSet};

use api::{
    Client, Logs, Step,
    v1::{LogLines, LogsRequest, logs_response::Item},
};
use futures_util::future::try_join_all;
use model::ServiceName;
use regex_lite::Regex;

use crate::{commands::Context, failure::Failure, render::Printer};

/// The state of one `logs` command.
pub(super) struct Session<'a> {
    client: &'a Client,
    sources: Vec<Source>,
    output: Output<'a>,
}

pub(super) struct Summary {
    /// Whether any line was printed.
    pub(super) found: bool,
    /// Whether all hosts were reachable.
    pub(super) is_complete: bool,
}

/// The stream of one service.
struct Source {
    service: ServiceName,
    logs: Logs,
    unreachable: BTreeSet<String>,
    /// The hosts that sent lines to which the time filter could not apply.
    unfiltered: BTreeSet<String>,
    /// The hosts in `unfiltered` that no warning has named yet.
    to_report: Vec<String>,
}

struct Output<'a> {
    printer: &'a mut Printer,
    /// The `--grep` pattern. The CLI applies it, so that it works with agents of any version, and
    /// sees secrets only in their masked form.
    pattern: Option<Regex>,
    filters_by_time: bool,
    follows: bool,
    found: bool,
}

impl<'a> Session<'a> {
    pub(super) fn new(
        context: &'a mut Context,
        requests: Vec<(ServiceName, LogsRequest)>,
        pattern: Option<Regex>,
        filters_by_time: bool,
    ) -> Self {
        let Context { client, printer, .. } = context;
        let source = |(service, request)| Source {
            service,
            logs: client.logs(request),
            unreachable: BTreeSet::new(),
            unfiltered: BTreeSet::new(),
            to_report: Vec::new(),
        };
        let sources = requests.into_iter().map(source).collect();
        Self {
            client,
            sources,
            output: Output { printer, pattern, filters_by_time, follows: false, found: false },
        }
    }

    /// Prints the existing lines, and then new ones as they arrive, until the output is closed.
    pub(super) async fn follow(&mut self, by_time: bool) -> Result<(), Failure> {
        self.output.follows = true;
        if self.sources.len() > 1 {
            // Only finite streams can be merged in exact order, so print the existing lines before
            // following.
            self.print_existing(by_time).await?;
        }
        self.reopen(true);
        let output = &RefCell::new(&mut self.output);
        let streams = self.sources.iter_mut().map(|source| async move {
            while !output.borrow().printer.is_closed() {
                let Some(step) = source.logs.next().await? else { break };
                let mut output = output.borrow_mut();
                if let Some(lines) = output.receive(source, step) {
                    output.printer.log_lines(&source.service, &lines);
                }
                output.report_unfiltered(source);
            }
            Ok(())
        });
        try_join_all(streams).await.map(drop)
    }

    /// Prints the existing lines that were not printed yet.
    pub(super) async fn finish(mut self, by_time: bool) -> Result<Summary, Failure> {
        self.output.follows = false;
        self.reopen(false);
        self.sources.iter_mut().for_each(|source| source.unreachable.clear());
        self.print_existing(by_time).await?;
        let is_complete = self.sources.iter().all(|source| source.unreachable.is_empty());
        Ok(Summary { found: self.output.found, is_complete })
    }

    /// Reopens each stream at the position that it has reached.
    fn reopen(&mut self, follow: bool) {
        for source in &mut self.sources {
            source.logs = self.client.logs(LogsRequest { follow, ..source.logs.continuation() });
        }
    }

    /// Prints the streams to their ends: merged by time, or else one after the other.
    async fn print_existing(&mut self, by_time: bool) -> Result<(), Failure> {
        let Self { sources, output, .. } = self;
        let mut heads = Vec::new();
        for source in sources.iter_mut() {
            heads.push(output.next_lines(source).await?);
        }
        let key = |index: usize, at_ms: Option<u64>| (at_ms.filter(|_| by_time), index);
        while !output.printer.is_closed() {
            let first_key = |(index, head): (usize, &Option<LogLines>)| {
                Some(key(index, head.as_ref()?.lines.first()?.at_ms))
            };
            let keys: BTreeSet<_> = heads.iter().enumerate().filter_map(first_key).collect();
            let Some(&(_, index)) = keys.first() else { break };
            let Some(mut batch) = heads[index].take() else { break };
            let next = keys.iter().nth(1);
            let older = batch
                .lines
                .iter()
                .take_while(|line| next.is_none_or(|next| key(index, line.at_ms) < *next));
            let rest = batch.lines.split_off(older.count());
            output.printer.log_lines(&sources[index].service, &batch);
            heads[index] = if rest.is_empty() {
                output.next_lines(&mut sources[index]).await?
            } else {
                Some(LogLines { lines: rest, ..batch })
            };
        }
        // Warn last, so that the warning does not scroll out of view.
        sources.iter_mut().for_each(|source| output.report_unfiltered(source));
        Ok(())
    }
}

impl Output<'_> {
    /// The next lines to print, or `None` at the end of the stream.
    async fn next_lines(&mut self, source: &mut Source) -> Result<Option<LogLines>, Failure> {
        while let Some(step) = source.logs.next().await? {
            if let Some(lines) = self.receive(source, step) {
                return Ok(Some(lines));
            }
        }
        Ok(None)
    }

    /// Returns the matching lines of a step, if there are any. Prints every other kind of step.
    fn receive(&mut self, source: &mut Source, step: Step<Item>) -> Option<LogLines> {
        let Source { service, unreachable, .. } = source;
        match step {
            Step::Item(Item::Lines(lines)) => return self.filter(source, lines),
            Step::Item(Item::Gap(gap)) => self.printer.log_gap(service, &gap),
            Step::Item(Item::Host(host)) => {
                self.printer.log_places(service, &host);
                let has_changed = if host.reached {
                    unreachable.remove(&host.host)
                } else {
                    unreachable.insert(host.host.clone())
                };
                if has_changed {
                    self.printer.log_host(service, &host, self.follows);
                }
            }
            Step::Lost(attempt) => self.printer.log_lost(&attempt),
            Step::Waiting(notice) => self.printer.log_unavailable(&notice),
        }
        None
    }

    fn filter(&mut self, source: &mut Source, mut batch: LogLines) -> Option<LogLines> {
        if self.filters_by_time
            && batch.lines.iter().any(|line| line.at_ms.is_none())
            && source.unfiltered.insert(batch.host.clone())
        {
            source.to_report.push(batch.host.clone());
        }
        if let Some(pattern) = &self.pattern {
            batch.lines.retain(|line| pattern.is_match(&line.text));
        }
        self.found |= !batch.lines.is_empty();
        (!batch.lines.is_empty()).then_some(batch)
    }

    fn report_unfiltered(&mut self, source: &mut Source) {
        self.printer.log_unfiltered(&source.service, &std::mem::take(&mut source.to_report));
    }
}
