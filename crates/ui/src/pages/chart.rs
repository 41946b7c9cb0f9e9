//! Draws a timeline: a row for each host, and a bar for each step.

use std::cmp::Reverse;

use api::{
    format::seconds,
    v1::{HostPhase, RolloutWord},
};
use maud::{Markup, html};

use super::{
    Page,
    widgets::{self, Tone, capitalized, percent},
};
use crate::timeline::{Activity, Lane, Timeline};

const LANES_SHOWN: usize = 16;
/// More labels would overlap on a phone.
const MAX_TICKS: u64 = 5;

struct Chart {
    length_ms: u64,
    ticks: Vec<(u64, String)>,
    is_system: bool,
}

pub(super) fn render(page: &Page<'_>, timeline: &Timeline<'_>, is_system: bool) -> Markup {
    let chart =
        Chart { length_ms: timeline.length_ms, ticks: ticks(timeline.length_ms), is_system };
    let mut lanes: Vec<_> = timeline.hosts.iter().collect();
    lanes.sort_by_key(|(_, lane)| Reverse((lane.failed_at_ms.is_some(), lane.busy_ms())));
    lanes.truncate(page.limit(LANES_SHOWN));
    lanes.sort_by_key(|(host, lane)| (lane.change_started_ms().unwrap_or(u64::MAX), **host));
    let has_phases = !timeline.overall.spans.is_empty();
    let waiting_ms = timeline.waiting_ms() + timeline.omitted_ms;
    html! {
        section.card #timeline {
            header {
                h2 { "Timeline" }
                @if lanes.len() < timeline.hosts.len() { span.aside { "Failed and slowest hosts" } }
            }
            @if let Some(error) = &page.snapshot.details_error {
                p.entry.muted { "The timeline may be incomplete: " (error) }
            } @else if !timeline.is_complete {
                p.entry.muted {
                    "The fleet keeps only its latest events. "
                    @if lanes.is_empty() && !has_phases { "Those of this rollout are gone." }
                    @else { "The earlier ones of this rollout are gone, so the timeline starts partway." }
                }
            }
            @if has_phases || !lanes.is_empty() {
                div.entry {
                    (chart.axis())
                    @if has_phases { details.phases #phases { (chart.lane("Rollout", &timeline.overall)) } }
                    @for (host, lane) in &lanes { details id={ "lane-" (host) } { (chart.lane(host, lane)) } }
                }
            }
            @if !lanes.is_empty() {
                div.more.inline {
                    span { "Sum over hosts:" }
                    @for (activity, total_ms) in timeline.totals() { (chart.legend_entry(activity, total_ms)) }
                }
            }
            @if 0 < waiting_ms {
                div.more.inline {
                    span { "Whole rollout:" }
                    (chart.legend_entry(Activity::Waiting, waiting_ms))
                    @if 0 < timeline.omitted_ms { span { (seconds(timeline.omitted_ms)) " of it is not drawn" } }
                }
            }
            (widgets::show_all("timeline", lanes.len(), timeline.hosts.len()))
        }
    }
}

impl Chart {
    fn x(&self, at_ms: u64) -> String {
        percent(at_ms, self.length_ms)
    }

    fn axis(&self) -> Markup {
        html! {
            div.lane.axis aria-hidden="true" {
                svg { @for (at_ms, label) in &self.ticks { text x=(self.x(*at_ms)) y="14" { (label) } } }
            }
        }
    }

    /// A row of bars. It expands to show the same times as text, for keyboards, touch screens and
    /// screen readers.
    fn lane(&self, name: &str, lane: &Lane) -> Markup {
        html! {
            summary.lane {
                span.name title=(name) { (name) @if lane.failed_at_ms.is_some() { " " (Tone::Bad) } }
                svg aria-hidden="true" {
                    @for (at_ms, _) in &self.ticks { line x1=(self.x(*at_ms)) x2=(self.x(*at_ms)) y2="100%" {} }
                    @for span in &lane.spans {
                        @let label = self.label(span.activity);
                        // A nested SVG clips its label.
                        svg.bar.(class(span.activity)) x=(self.x(span.start_ms)) width=(self.x(span.length_ms)) {
                            title { (label) ": " (seconds(span.length_ms)) }
                            rect y="4" width="100%" height="20" rx="3" {}
                            @if self.length_ms / 90 * (label.len() as u64 + 1) < span.length_ms {
                                text x="7" y="18" { (label) }
                            }
                        }
                    }
                    @if let Some(at_ms) = lane.failed_at_ms {
                        line.failure x1=(self.x(at_ms)) x2=(self.x(at_ms)) y2="100%" {}
                    }
                }
                span.aside { (seconds(lane.busy_ms())) }
            }
            div.inline {
                @for span in &lane.spans { (self.legend_entry(span.activity, span.length_ms)) }
                @if let Some(at_ms) = lane.failed_at_ms { span { "Failed at " (seconds(at_ms)) } }
            }
        }
    }

    fn legend_entry(&self, activity: Activity, length_ms: u64) -> Markup {
        html! { span.key.(class(activity)) { (self.label(activity)) " " strong { (seconds(length_ms)) } } }
    }

    fn label(&self, activity: Activity) -> String {
        match activity {
            Activity::Rollout(phase) => capitalized(&phase.to_string()),
            Activity::Paused => "Paused".into(),
            Activity::Waiting => "Waiting".into(),
            Activity::Staging => "Staging".into(),
            Activity::Backup => "Backup".into(),
            Activity::Migrating => "Migrating".into(),
            Activity::Host(phase) => capitalized(&widgets::phase(phase, self.is_system)),
        }
    }
}

fn class(activity: Activity) -> &'static str {
    match activity {
        Activity::Paused | Activity::Rollout(RolloutWord::Halted) => "held",
        Activity::Rollout(RolloutWord::RollingBack)
        | Activity::Host(HostPhase::Reverting | HostPhase::Aborting | HostPhase::Stuck) => {
            "reverting"
        }
        Activity::Rollout(_) => "phase",
        Activity::Waiting => "waiting",
        Activity::Staging => "staging",
        Activity::Backup => "backup",
        Activity::Migrating => "migrating",
        Activity::Host(HostPhase::Draining) => "draining",
        Activity::Host(HostPhase::Stopping) => "stopping",
        Activity::Host(HostPhase::Starting) => "starting",
        Activity::Host(HostPhase::Probing) => "probing",
        Activity::Host(HostPhase::Joining) => "joining",
        Activity::Host(HostPhase::Soaking) => "soaking",
        Activity::Host(_) => "preparing",
    }
}

/// The axis ticks, at round intervals, with their labels.
fn ticks(length_ms: u64) -> Vec<(u64, String)> {
    const DAY_MS: u64 = 86_400_000;
    let units = [(1_000, "s"), (60_000, "min"), (3_600_000, "h")];
    let mut steps = units
        .into_iter()
        .flat_map(|(unit_ms, unit)| [1, 2, 5, 10, 15, 30].map(|step| (step, unit_ms, unit)));
    let fitting = steps.find(|(step, unit_ms, _)| length_ms / (step * unit_ms) < MAX_TICKS);
    let (step, unit_ms, unit) =
        fitting.unwrap_or((length_ms / DAY_MS / MAX_TICKS + 1, DAY_MS, "d"));
    (0..=length_ms / (step * unit_ms))
        .map(|n| (n * step * unit_ms, format!("{} {unit}", n * step)))
        .collect()
}
