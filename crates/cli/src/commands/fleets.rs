//! `fleets`: manages the saved fleets.

mod takeover;

use api::Exit;
use provision::saved_fleets::SavedFleet;

use super::shared::connection::{invalid_agents, saved_fleets, tls_source, token};
use crate::{
    args::{self, AddFleet, FleetName, GlobalOptions},
    credentials::{TlsSource, login},
    failure::Failure,
    render::{Done, Printer},
};

pub(super) fn run(
    printer: &mut Printer,
    args: args::Fleets,
    common: &GlobalOptions,
) -> Result<u8, Failure> {
    let fleets = saved_fleets()?;
    let done = match args {
        args::Fleets::List => {
            let default_name = fleets.default_name()?;
            let names = fleets.names()?.into_iter();
            let known: Vec<_> = names.map(|name| (fleets.get(&name), name)).collect();
            printer.fleets(&known, default_name.as_deref());
            return Ok(Exit::Done.code());
        }
        args::Fleets::Add(AddFleet { name, from: Some(copy), dry_run }) => {
            takeover::run(fleets, &name.fleet, &copy, dry_run, common)?
        }
        args::Fleets::Add(AddFleet { name: FleetName { fleet }, from: None, .. }) => {
            let agents: Vec<args::Agents> =
                args::agents_from_option(&common.agents).map_err(invalid_agents)?;
            if agents.is_empty() {
                let next = format!(
                    "name any of its agents: `deployinator fleets add {fleet} --agent ADDRESS`"
                );
                return Err(Failure::usage(format!("add {fleet}: --agent is required"), &next));
            }
            let before = fleets.get(&fleet).ok();
            let tls =
                tls_source(common).or_else(|| before.as_ref()?.tls.as_deref().map(TlsSource::read));
            let ec2_cluster = agents.iter().find_map(|agent| match agent {
                args::Agents::Ec2Cluster(ec2_cluster) => Some(ec2_cluster.cluster.to_string()),
                args::Agents::At(_) => None,
            });
            let tls = tls
                .map(|source| source.for_fleet(ec2_cluster.as_ref().unwrap_or(&fleet)))
                .transpose()?;
            if let Some(source) = &tls {
                // Validate the credentials before saving them.
                login(source, token(common)?, &[])?;
            }
            let tls = tls.map(|source| source.to_string());
            fleets.add(
                &fleet,
                &SavedFleet::new(agents.iter().map(ToString::to_string).collect(), tls),
            )?;
            let done = Done::plain("fleets add").line(format!("added fleet {fleet}"));
            let done = match before {
                Some(before) => {
                    let agents = before.agents.join(", ");
                    done.line(format!("it replaces the entry of that name, which had {agents}"))
                }
                None => done,
            };
            done.next(format!(
                "try it: `deployinator --fleet {fleet} status`; or make it the default: \
                 `deployinator fleets use {fleet}`"
            ))
        }
        args::Fleets::Use(FleetName { fleet }) => {
            fleets.set_default(&fleet)?;
            let done = Done::plain("fleets use");
            let done = done.line(format!("{fleet} is now the default fleet"));
            match args::agents_env_var().filter(|listed| !listed.trim().is_empty()) {
                Some(listed) => done
                    .line(format!("but DEPLOYINATOR_AGENTS is set and takes precedence: {listed}")),
                None => done,
            }
        }
        args::Fleets::Remove(FleetName { fleet }) => {
            fleets.remove(&fleet)?;
            Done::plain("fleets remove")
                .line(format!("removed {fleet} from your list; the fleet itself is unchanged"))
        }
    };
    printer.done(&done);
    Ok(Exit::Done.code())
}
