//! Plans the recovery of a fleet that has lost the state of all its hosts.

use api::Failure;

use super::{
    Options,
    plan::{Plan, Step, check_lost},
    refuse,
    survey::{Survey, Surveyed},
};

pub(super) fn is_needed(survey: &Survey, args: &Options) -> bool {
    let rebuilt = survey.local.rebuild.as_ref().and_then(|it| it.host.as_ref());
    own_hosts(survey, args).iter().all(|Surveyed { host, .. }| {
        host.is_new()
            || Some(&host.ssh) == rebuilt
            || (args.from.is_some() && host.has_lost_state())
    })
}

/// The login of a lost host may now lead to another fleet.
fn own_hosts<'a>(survey: &'a Survey, args: &Options) -> Vec<&'a Surveyed> {
    let is_stranger = |it: &Surveyed| {
        survey.ca.is_some()
            && args.lost.contains(&it.name)
            && !args.hosts.contains(&it.host.ssh)
            && survey.ca.iter().chain(&survey.former_cas).all(|ca| it.host.is_foreign(Some(ca)))
    };
    survey.hosts.iter().filter(|it| !is_stranger(it)).collect()
}

pub(super) fn plan(survey: &Survey, args: &Options) -> Result<Plan, Failure> {
    let mut old = survey.recorded_names();
    if old.is_empty()
        && let Some(path) = &args.from
    {
        let text = format!(
            "this machine does not know fleet {}, and {} is no backup folder",
            survey.fleet,
            path.display()
        );
        return refuse(
            text,
            "name a dated folder from `deployinator cluster backup --folder DIR`, or select your fleet with `--fleet NAME`",
        );
    }
    if old.is_empty() {
        let text = format!("this machine knows no host of fleet {}", survey.fleet);
        return refuse(
            text,
            "name them: `deployinator recover USER@HOST`. If setup has not created the fleet, see `deployinator status`",
        );
    }
    old.retain(|name| survey.hosts.iter().all(|it| it.name != *name || it.host.is_new()));
    check_lost(survey, args, old.iter())?;

    let hosts = own_hosts(survey, args);
    if hosts.len() > 1 {
        return refuse(
            "no host has the fleet's state, and a rebuild takes one host",
            "name one as USER@HOST; power the others off, and name them with --lost",
        );
    }
    let ([new], [_]) = (&hosts[..], &args.hosts[..]) else {
        return refuse(
            "no host with the fleet's state is left",
            "name one new host, as USER@HOST before the options. Add `--from FILE` if you have a cluster backup",
        );
    };
    let Some(record_date) = survey.spare_date.clone().filter(|_| survey.record.serial > 0) else {
        return refuse(
            "this machine has no record of the fleet's services",
            "repeat your first setup command with `--rebuild`, and with all options of its site",
        );
    };
    let steps = [Step::Rebuild { host: new.name.clone(), record_date }].into();
    Ok(Plan { steps, ..Plan::default() })
}
