//! Shared page components.

use std::time::{Duration, UNIX_EPOCH};

use api::{
    format::short,
    v1::{HostPhase, Operator, Release, ServiceStatus},
    view::State,
};
use maud::{Markup, Render, html};
use model::fleet::PhaseKind;

use super::Page;

/// A colour with its own shape, so that colour is never the only signal. It renders as an icon.
/// Worse tones sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tone {
    Bad,
    Warn,
    Unknown,
    Busy,
    Off,
    Pending,
    Good,
}

impl Tone {
    pub(super) fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Warn => "warn",
            Self::Busy => "busy",
            Self::Unknown | Self::Off | Self::Pending => "neutral",
            Self::Good => "good",
        }
    }
}

impl Render for Tone {
    fn render(&self) -> Markup {
        const CIRCLE: &str = "M8 1.5a6.5 6.5 0 1 0 0 13a6.5 6.5 0 1 0 0-13z";
        let (outline, mark) = match self {
            Self::Bad => {
                ("M5.3 1.5h5.4l3.8 3.8v5.4l-3.8 3.8H5.3l-3.8-3.8V5.3z", "M6 6l4 4m0-4l-4 4")
            }
            Self::Warn => ("M8 1.5L15 14H1z", "M8 6.3V9m0 2.5v.1"),
            Self::Unknown => (CIRCLE, "M6.2 6.3a1.8 1.8 0 1 1 1.8 2v.6m0 2.4v.1"),
            Self::Busy => (CIRCLE, "M5 8h6M8.5 5.5L11 8l-2.5 2.5"),
            Self::Off => (CIRCLE, "M5.5 8h5"),
            Self::Pending => (CIRCLE, ""),
            Self::Good => (CIRCLE, "M5.2 8.2l2 2l3.6-4"),
        };
        html! { svg.icon.(self.class()) viewBox="0 0 16 16" aria-hidden="true" { path d={ (outline) (mark) } {} } }
    }
}

pub(super) fn state(state: State) -> (Tone, &'static str) {
    match state {
        State::Unknown => (Tone::Unknown, "Unknown"),
        State::Down => (Tone::Bad, "Down"),
        State::Degraded => (Tone::Bad, "Degraded"),
        State::NeedsPerson => (Tone::Warn, "Needs action"),
        State::RollingBack => (Tone::Warn, "Rolling back"),
        State::InProgress => (Tone::Busy, "In progress"),
        State::Stopped => (Tone::Off, "Stopped"),
        State::NotDeployed => (Tone::Pending, "Not deployed"),
        State::Ok => (Tone::Good, "Healthy"),
    }
}

/// A headline such as "web is down".
pub(super) fn headline(subject: &str, state: State, is_plural: bool) -> String {
    let (is, needs) = if is_plural { ("are", "need") } else { ("is", "needs") };
    match state {
        State::Unknown => format!("The state of {subject} is unknown"),
        State::NeedsPerson => format!("{subject} {needs} action"),
        State::NotDeployed => format!("{subject} {is} not deployed yet"),
        State::InProgress => format!("{subject} {is} being updated"),
        _ => format!("{subject} {is} {}", self::state(state).1.to_lowercase()),
    }
}

pub(super) fn hero(tone: Tone, title: &str, summary: &Markup) -> Markup {
    html! {
        div.hero #hero {
            span.emblem.(tone.class()) { (tone) }
            div { h1 aria-live="polite" { (title) } p.muted { (summary) } }
        }
    }
}

pub(super) fn badge((tone, label): (Tone, impl AsRef<str>)) -> Markup {
    html! { span.badge.(tone.class()) { (tone) (capitalized(label.as_ref())) } }
}

/// A release by its commit, if that is known. The tooltip has the id.
pub(super) fn release(page: &Page<'_>, release: Option<&Release>, service: &str) -> Markup {
    html! {
        @match release {
            Some(release) => code.release title=(release.id) { (page.snapshot.with_commits(service, &short(&release.id))) },
            None => span.muted { @if service == api::SYSTEM { "original system" } @else { "no release" } },
        }
    }
}

/// Whether [`release`] shows a commit. It does not if that had uncommitted changes, or was built twice.
pub(super) fn is_named(page: &Page<'_>, service: &str, release: &Release) -> bool {
    let id = short(&release.id);
    page.snapshot.with_commits(service, &id) != id
}

/// The commit of the service's release, unless [`release`] shows it.
pub(super) fn unnamed_commit(page: &Page<'_>, service: &ServiceStatus) -> Option<String> {
    let completed = service.completed.as_ref()?;
    service.commit().filter(|_| !is_named(page, &service.service, completed))
}

/// A program's output. The element is focusable, to allow keyboard scrolling.
pub(super) fn output(tail: &str) -> Markup {
    html! { pre tabindex="0" { samp { (tail.trim_end()) } } }
}

/// The link that expands a truncated list.
pub(super) fn show_all(section: &str, shown: usize, total: usize) -> Markup {
    html! {
        @if shown < total {
            p.more { (total - shown) " more. " a href={ "?all#" (section) } { "Show all" } }
        }
    }
}

pub(super) fn phase(phase: HostPhase, is_system: bool) -> String {
    match phase.system_label() {
        Some(label) if is_system => label.to_owned(),
        _ if phase == HostPhase::Granted => "preparing".to_owned(),
        _ if phase == HostPhase::Steady => PhaseKind::Steady.label().to_owned(),
        _ if phase == HostPhase::Parked => PhaseKind::Parked.label().to_owned(),
        _ => phase.to_string(),
    }
}

pub(super) fn operator(by: &Operator) -> String {
    if by.reason.is_empty() {
        by.attribution()
    } else {
        format!("{}: {}", by.attribution(), by.reason)
    }
}

/// The time of day in UTC, preceded by the date if it differs from that of `now_ms`.
pub(super) fn time(at_ms: u64, now_ms: u64) -> Markup {
    const DAY_MS: u64 = 86_400_000;
    /// The formatter fails after the year 9999.
    const LAST_MS: u64 = 253_402_300_799_000;
    let full =
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms.min(LAST_MS)))
            .to_string();
    let (date, clock) = full.trim_end_matches('Z').split_once('T').unwrap_or_default();
    html! { time datetime=(full) title=(full) { @if at_ms / DAY_MS != now_ms / DAY_MS { (date) " " } (clock) } }
}

/// An SVG length. The content security policy forbids inline styles, so all geometry is in
/// attributes.
pub(super) fn percent(part: u64, whole: u64) -> String {
    format!("{:.2}%", 100.0 * part as f64 / whole.max(1) as f64)
}

pub(super) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub(super) fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}
