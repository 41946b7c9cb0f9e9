//! Renders a service's holds, grouped by reason. Holds that need a person come first.

use std::fmt::Write as _;

use api::{
    v1::Hold,
    view::{HoldGroup, hold_groups},
};

use super::{
    ids::shortened,
    paint::{truncate, wrap},
    status::{NEEDS_ACTION, RenderOptions},
    text::{join_truncated, seconds},
};
use crate::hold_guide;

/// Maximum number of additional hosts to list per hold.
const MAX_LISTED_HOSTS: usize = 6;
/// The limit for holds whose text can name every host.
const MAX_HOST_LIST_COLUMNS: usize = 400;

pub(super) fn lines(all: &[Hold], options: RenderOptions, text: &mut String) {
    let mut line = |line: String| {
        let _ = writeln!(text, "{}", wrap(&shortened(&line), options.width, 4));
    };
    let mut groups = hold_groups(all);
    let more = options.cut(&mut groups, |it| it.first.text.replace(it.first.host(), ""));
    for group in groups {
        let hold = group.first;
        let mut reason = reason(&group);
        if options.summary && ["budget_spent", "no_free_slot"].contains(&hold.name.as_str()) {
            reason = truncate(&reason, MAX_HOST_LIST_COLUMNS);
        }
        let needs_person = hold.waits_for_person();
        let label = if needs_person {
            options.paint.bad(NEEDS_ACTION)
        } else {
            options.paint.busy("waiting:")
        };
        let ends =
            hold.ends_in_ms.map(|ends| format!(", {} left", seconds(ends))).unwrap_or_default();
        line(format!("  {label} {reason} ({}{ends})", seconds(hold.lasted_ms)));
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
    text.push_str(&more);
}

pub(super) fn reason(HoldGroup { first, others }: &HoldGroup<'_>) -> String {
    if others.is_empty() {
        first.text.clone()
    } else {
        format!("{}; also {}", first.text, join_truncated(others, MAX_LISTED_HOSTS))
    }
}
