//! `explain`: prints the guide's section for a hold. Works offline.

use api::Exit;

use super::Context;
use crate::{args::Explain, failure::Failure, hold_guide, render};

pub(super) fn run(context: &mut Context, args: &Explain) -> Result<u8, Failure> {
    if let Some(fleet) = &context.options.fleet {
        render::set_fleet_options(format!("--fleet {fleet}"));
    }
    // The page teaches the single steps beside `recover`.
    render::audience::current().can_recover = false;

    match &args.hold {
        None => context.printer.holds(&hold_guide::all().collect::<Vec<_>>()),
        Some(hold) => {
            let Some((name, text)) = hold_guide::help_for(hold) else {
                let next = "list all blockers: `deployinator explain`";
                return Err(Failure::usage(format!("unknown blocker: {hold}"), next));
            };
            context.printer.hold_help(name, &text);
        }
    }
    Ok(Exit::Done.code())
}
