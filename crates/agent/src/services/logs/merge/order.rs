//! Decides which buffered item is sent next, and when. The items of one host always keep their
//! order.
//!
//! - A host's *backlog* is the lines that existed when it was asked. No line is sent while a host
//!   with more backlog has nothing buffered, because its next line may be older. A host that is too
//!   slow is no longer waited for.
//! - Later lines are held back briefly, so that older lines of other hosts can overtake them.
//!
//! Waits never depend on the lines' own times, so a host with a wrong clock delays nothing.
//!
//! Unless the caller asks to merge by time, backlogs are sent host by host and later lines at once,
//! as clients before 0.3.0 expect.

use std::{
    collections::{BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use api::v1::logs_response::Item;

use super::{Arrival, first_time, split_front};

/// How long a new line is held back: the interval at which hosts poll their files, and as much
/// again for the network.
const REORDER_DELAY: Duration = Duration::from_millis(400);
/// How long a host's backlog may keep the others waiting.
const WAIT_BUDGET: Duration = Duration::from_secs(3);
/// The wait budget that a host regains with each item. A long backlog stays in order, but a slow
/// host cannot stall the others.
const WAIT_BUDGET_PER_ITEM: Duration = Duration::from_millis(250);

#[derive(Default)]
struct Source {
    /// Each item, with the time when it arrived.
    queue: VecDeque<(Instant, Arrival)>,
    bytes: usize,
    /// The remaining wait budget; `None` once the source's backlog has arrived.
    wait_budget: Option<Duration>,
    /// The number of queued items that belong to the backlog.
    backlog: usize,
}

/// The buffered items of all hosts. The sets index `sources`, so that the cost of a line does not
/// grow with the fleet.
#[derive(Default)]
pub(super) struct Order {
    sources: Vec<Source>,
    /// A source that has buffered more than this is not held back.
    hold_limit_bytes: usize,
    merges_by_time: bool,
    /// Sources by the time of their first item, which is `None` if it need not wait for other
    /// sources.
    by_time: BTreeSet<(Option<u64>, usize)>,
    /// Sources by when their first item is to be sent.
    by_deadline: BTreeSet<(Instant, usize)>,
    /// Sources that have nothing buffered, and are waited for.
    awaited: BTreeSet<usize>,
}

impl Order {
    /// Waits for the backlogs of the sources numbered below `sources`.
    pub(super) fn new(sources: usize, hold_limit_bytes: usize, merges_by_time: bool) -> Self {
        Self {
            sources: (0..sources)
                .map(|_| Source { wait_budget: Some(WAIT_BUDGET), ..Source::default() })
                .collect(),
            awaited: (0..sources).collect(),
            hold_limit_bytes,
            merges_by_time,
            ..Self::default()
        }
    }

    pub(super) fn push(&mut self, arrival: Arrival, now: Instant) {
        if self.sources.len() <= arrival.source {
            self.sources.resize_with(arrival.source + 1, Source::default);
        }
        self.update_source(arrival.source, |source| {
            let ends_backlog =
                matches!(&arrival.item, Item::Host(host) if host.current || !host.reached);
            source.backlog += usize::from(source.wait_budget.is_some());
            source.wait_budget = source
                .wait_budget
                .filter(|_| !ends_backlog)
                .map(|left| (left + WAIT_BUDGET_PER_ITEM).min(WAIT_BUDGET));
            source.bytes += arrival.space.num_permits();
            source.queue.push_back((now, arrival));
        });
    }

    /// The next item, if it is time to send it. When a line is due, all older lines become due too.
    pub(super) fn pop(&mut self, now: Instant) -> Option<Item> {
        let needs_no_merge = self.by_time.first()?.0.is_none() || self.sources.len() == 1;
        let is_due = self.awaited.is_empty() && self.by_deadline.first()?.0 <= now;
        if needs_no_merge || is_due { self.take_oldest() } else { None }
    }

    /// The next item, without waiting for any host.
    pub(super) fn take_oldest(&mut self) -> Option<Item> {
        let &(_, number) = self.by_time.first()?;
        let next = self.by_time.iter().nth(1).copied().filter(|_| self.merges_by_time);
        let is_older = |time| next.is_none_or(|next| (Some(time), number) < next);
        self.update_source(number, |source| {
            if let Item::Lines(batch) = &mut source.queue.front_mut()?.1.item {
                let front = split_front(batch, is_older);
                if !batch.lines.is_empty() {
                    return Some(Item::Lines(front));
                }
                *batch = front;
            }
            let (_, arrival) = source.queue.pop_front()?;
            source.bytes -= arrival.space.num_permits();
            source.backlog = source.backlog.saturating_sub(1);
            Some(arrival.item)
        })
    }

    /// How long to wait for an arrival before calling `pop` again.
    pub(super) fn wait(&self, now: Instant) -> Duration {
        let Some((deadline, _)) = self.by_deadline.first() else { return Duration::MAX };
        let wait_budget =
            self.awaited.iter().filter_map(|number| self.sources[*number].wait_budget).max();
        wait_budget.unwrap_or_else(|| deadline.saturating_duration_since(now))
    }

    /// Deducts `time` from the wait budget of each source that delayed other sources' lines.
    pub(super) fn record_wait(&mut self, time: Duration) {
        if self.by_time.is_empty() {
            return;
        }
        self.awaited.retain(|number| {
            let source = &mut self.sources[*number];
            source.wait_budget = source.wait_budget.map(|left| left.saturating_sub(time));
            source.is_awaited()
        });
    }

    /// Changes a source, and updates the indexes.
    fn update_source<T>(&mut self, number: usize, change: impl FnOnce(&mut Source) -> T) -> T {
        let source = &mut self.sources[number];
        if let Some((time, deadline)) = source.head(self.hold_limit_bytes, self.merges_by_time) {
            self.by_time.remove(&(time, number));
            self.by_deadline.remove(&(deadline, number));
        }
        self.awaited.remove(&number);
        let result = change(source);
        if let Some((time, deadline)) = source.head(self.hold_limit_bytes, self.merges_by_time) {
            self.by_time.insert((time, number));
            self.by_deadline.insert((deadline, number));
        }
        self.awaited.extend(source.is_awaited().then_some(number));
        result
    }
}

impl Source {
    fn is_awaited(&self) -> bool {
        self.queue.is_empty() && self.wait_budget.is_some_and(|left| !left.is_zero())
    }

    /// The timestamp and deadline of the source's first item.
    fn head(
        &self,
        hold_limit_bytes: usize,
        merges_by_time: bool,
    ) -> Option<(Option<u64>, Instant)> {
        let (arrived, arrival) = self.queue.front()?;
        let time = match &arrival.item {
            Item::Lines(batch) if merges_by_time => Some(first_time(batch)),
            // Ties are broken by source number.
            Item::Lines(_) | Item::Gap(_) if !merges_by_time && self.backlog > 0 => Some(0),
            Item::Lines(_) | Item::Gap(_) | Item::Host(_) => None,
        };
        let is_held = self.backlog == 0 && self.bytes <= hold_limit_bytes;
        Some((time, if is_held { *arrived + REORDER_DELAY } else { *arrived }))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::v1::{LogHost, LogLine, LogLines};
    use tokio::sync::Semaphore;

    use super::*;

    /// A merge of two hosts, each of which may have three items held back.
    struct Fixture {
        order: Order,
        now: Instant,
    }

    impl Fixture {
        fn new() -> Self {
            Self { order: Order::new(2, 3, true), now: Instant::now() }
        }

        fn following() -> Self {
            let mut fixture = Self::new();
            fixture.mark_current(0);
            fixture.mark_current(1);
            fixture
        }

        /// Returns the times of the lines that are sent as a result, as do the other methods.
        fn push(&mut self, source: usize, item: Item) -> Vec<u64> {
            let space = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
            self.order.push(Arrival { source, item, space }, self.now);
            self.advance(Duration::ZERO)
        }

        fn lines(&mut self, source: usize, times: &[u64]) -> Vec<u64> {
            let lines = times
                .iter()
                .map(|time| LogLine { at_ms: Some(*time), ..LogLine::default() })
                .collect();
            self.push(source, Item::Lines(LogLines { lines, ..LogLines::default() }))
        }

        fn mark_current(&mut self, source: usize) -> Vec<u64> {
            self.push(
                source,
                Item::Host(LogHost { reached: true, current: true, ..LogHost::default() }),
            )
        }

        fn advance(&mut self, time: Duration) -> Vec<u64> {
            self.order.record_wait(time);
            self.now += time;
            let lines = |item| if let Item::Lines(batch) = item { batch.lines } else { Vec::new() };
            std::iter::from_fn(|| self.order.pop(self.now))
                .flat_map(lines)
                .filter_map(|line| line.at_ms)
                .collect()
        }
    }

    #[test]
    fn merge_keeps_host_order_across_clock_steps() {
        let mut fixture = Fixture::new();
        assert!(fixture.lines(0, &[1, 4, 7, 2]).is_empty());
        assert_eq!(fixture.lines(1, &[2, 3]), [1, 2, 3]);
        assert_eq!(fixture.lines(1, &[5, 8]), [4, 5, 7, 2]);
        assert_eq!(fixture.mark_current(0), [8]);
    }

    #[test]
    fn unmerged_backlogs_are_sent_host_by_host() {
        let mut fixture = Fixture { order: Order::new(2, 3, false), now: Instant::now() };
        assert!(fixture.lines(1, &[2, 3]).is_empty());
        assert_eq!(fixture.lines(0, &[1, 4]), [1, 4]);
        assert_eq!(fixture.lines(0, &[5]), [5]);
        assert_eq!(fixture.mark_current(0), [2, 3]);
        assert_eq!(fixture.lines(0, &[6]), [6]);
    }

    #[test]
    fn merge_waits_once_for_slow_host_and_skips_unreachable() {
        let mut fixture = Fixture::new();
        fixture.lines(0, &[5]);
        assert_eq!(fixture.order.wait(fixture.now), WAIT_BUDGET);
        assert_eq!(fixture.advance(WAIT_BUDGET), [5]);
        assert_eq!(fixture.lines(0, &[6]), [6]);
        fixture.lines(1, &[1]);
        assert_eq!(fixture.lines(0, &[7]), [1]);
        assert_eq!(fixture.order.wait(fixture.now), WAIT_BUDGET_PER_ITEM);
        assert_eq!(fixture.push(1, Item::Host(LogHost::default())), [7]);
    }

    #[test]
    fn an_older_line_overtakes_one_that_is_held_back() {
        let mut fixture = Fixture::following();
        fixture.lines(0, &[20]);
        assert!(fixture.advance(REORDER_DELAY / 2).is_empty());
        fixture.lines(1, &[10, 30]);
        assert_eq!(fixture.advance(REORDER_DELAY / 2), [10, 20]);
        assert_eq!(fixture.advance(REORDER_DELAY / 2), [30]);
    }

    #[test]
    fn a_new_host_with_a_clock_far_ahead_is_not_starved() {
        let mut fixture = Fixture::following();
        fixture.lines(2, &[u64::MAX]);
        fixture.advance(REORDER_DELAY / 2);
        fixture.lines(0, &[1]);
        assert_eq!(fixture.advance(REORDER_DELAY / 2), [1, u64::MAX]);
    }

    #[test]
    fn full_buffer_releases_lines_early() {
        let mut fixture = Fixture::following();
        let sent: Vec<u64> = (1..=6).flat_map(|time| fixture.lines(0, &[time])).collect();
        assert_eq!(sent, [1, 2, 3]);
    }
}
