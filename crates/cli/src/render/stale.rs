//! The banner that marks a stale response.

use std::fmt::Write as _;

use api::MaybeStale;

use super::paint::Paint;

/// The banner and advice that precede a stale response. Empty if the response is current.
pub(super) fn banner(answer: &impl MaybeStale, paint: Paint) -> String {
    let mut text = banner_without_advice(answer, paint);
    if let Some(stale) = answer.why_stale() {
        let _ = writeln!(text, "  {} {}", paint.faint("next:"), stale.hint());
    }
    text
}

/// The banner for a stale response, without advice.
pub(super) fn banner_without_advice(answer: &impl MaybeStale, paint: Paint) -> String {
    let Some(stale) = answer.why_stale() else { return String::new() };
    let source = answer.answered_by();
    let source =
        if source.is_empty() { String::new() } else { format!(" (last known state of {source})") };
    let mut text = format!("{}\n", paint.bad(&format!("STALE{source}: {}", stale.reason)));
    if !stale.missing.is_empty() && stale.host_ahead().is_none() {
        let _ = writeln!(text, "  missing: {}", stale.missing.join(", "));
    }
    text
}
