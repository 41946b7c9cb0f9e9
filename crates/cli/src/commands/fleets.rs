//! `fleets`: manages the saved fleets.

use api::Exit;

use super::shared::connection::{kept, misread, shown, token};
use crate::{
    args::{self, Common, FleetName},
    credentials::{Shown, login},
    failure::Failure,
    render::{Done, Printer},
    saved_fleets::Known,
};

pub(super) fn run(printer: &mut Printer, args: args::Fleets, common: &Common) -> Result<u8, Failure> {
    let fleets = kept()?;
    let done = match args {
        args::Fleets::List => {
            let used = fleets.used()?;
            let names = fleets.names()?.into_iter();
            let known: Vec<_> = names.map(|name| (fleets.get(&name), name)).collect();
            printer.fleets(&known, used.as_deref());
            return Ok(Exit::Done.code());
        }
        args::Fleets::Add(FleetName { fleet }) => {
            let agents = args::typed_agents(&common.agents).map_err(misread)?;
            if agents.is_empty() {
                let next =
                    format!("name any of its agents: `deployinator fleets add {fleet} --agent ADDRESS`");
                return Err(Failure::new(
                    Exit::Usage,
                    format!("add {fleet}: --agent is required"),
                    Some(&next),
                ));
            }
            let before = fleets.get(&fleet).ok();
            let tls = shown(common).or_else(|| before.as_ref()?.tls.as_deref().map(Shown::read));
            let tls = tls.map(|shown| shown.of_fleet(&fleet)).transpose()?;
            if let Some(shown) = &tls {
                // Validate the credentials before saving them.
                login(shown, token(common)?, &[])?;
            }
            let tls = tls.map(|shown| shown.to_string());
            fleets.add(&fleet, &Known { agents: agents.iter().map(ToString::to_string).collect(), tls })?;
            let done = Done::plain("fleets add").says(format!("added fleet {fleet}"));
            let done = match before {
                Some(before) => {
                    let agents = before.agents.join(", ");
                    done.says(format!("it replaces the entry of that name, which had {agents}"))
                }
                None => done,
            };
            done.next(format!(
                "try it: `deployinator --fleet {fleet} status`; or make it the default: \
                 `deployinator fleets use {fleet}`"
            ))
        }
        args::Fleets::Use(FleetName { fleet }) => {
            fleets.make_used(&fleet)?;
            let done = Done::plain("fleets use");
            let done = done.says(format!("{fleet} is now the default fleet"));
            match args::environment().filter(|listed| !listed.trim().is_empty()) {
                Some(listed) => {
                    done.says(format!("but DEPLOYINATOR_AGENTS is set and takes precedence: {listed}"))
                }
                None => done,
            }
        }
        args::Fleets::Remove(FleetName { fleet }) => {
            fleets.remove(&fleet)?;
            Done::plain("fleets remove")
                .says(format!("removed {fleet} from your list; the fleet itself is unchanged"))
        }
    };
    printer.done(&done);
    Ok(Exit::Done.code())
}
