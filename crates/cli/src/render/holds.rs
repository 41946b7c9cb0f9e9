//! Renders a service's holds, grouped by reason. Holds that need a person come first.

use std::fmt::Write as _;

use api::{
    v1::Hold,
    view::{HoldGroup, hold_groups},
};

use super::{
    ids::shortened,
    paint::wrap,
    status::RenderOptions,
    text::{join_truncated, seconds},
};
use crate::hold_guide;

/// Maximum number of additional hosts to list per hold.
const MAX_LISTED_HOSTS: usize = 6;

pub(super) fn lines(all: &[Hold], options: RenderOptions, text: &mut String) {
    let mut line = |line: String| {
        let _ = writeln!(text, "{}", wrap(&shortened(&line), options.width, 4));
    };
    for group in hold_groups(all) {
        let hold = group.first;
        let needs_person = hold.waits_for_person();
        let label = if needs_person {
            options.paint.bad("needs action:")
        } else {
            options.paint.busy("waiting:")
        };
        let ends =
            hold.ends_in_ms.map(|ends| format!(", {} left", seconds(ends))).unwrap_or_default();
        line(format!("  {label} {} ({}{ends})", reason(&group), seconds(hold.lasted_ms)));
        // A person can shorten some waits that would end by themselves, such as the one for a
        // silent host in staging.
        let can_shorten = hold.remedies.iter().any(|remedy| remedy.call != "Abort");
        // Watching alarms is routine, so do not suggest an override for it.
        let has_advice = needs_person || (can_shorten && hold.name != "alarm_watch");
        if options.detailed || has_advice {
            super::text::choices(&format!("    until {}", hold.ends_when), "    ")
                .lines()
                .for_each(|choice| line(choice.into()));
        }
        if options.detailed && has_advice && hold_guide::help_for(&hold.name).is_some() {
            line(format!("    for more help: `deployinator explain {}`", hold.name));
        }
    }
}

pub(super) fn reason(HoldGroup { first, others }: &HoldGroup<'_>) -> String {
    if others.is_empty() {
        first.text.clone()
    } else {
        format!("{}; also {}", first.text, join_truncated(others, MAX_LISTED_HOSTS))
    }
}
