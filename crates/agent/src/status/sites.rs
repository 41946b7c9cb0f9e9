//! Advice about the sites that `setup` has saved on this host.

use std::collections::BTreeMap;

use host::sites::Site;
use model::{Release, ServiceName};
use ports::ProbeSpec;

use crate::context::Context;

pub(super) fn read(context: &Context) -> BTreeMap<ServiceName, Site> {
    host::sites::read(context.state.path())
}

/// Advises a hold for an exclusive service, unless it has a longer one. The proposed time
/// covers the default drain of 30 s, which one WebSocket can use up.
pub(crate) fn hold_warning(
    context: &Context,
    name: &ServiceName,
    release: &Release,
) -> Option<String> {
    if !release.is_exclusive(name)
        || read(context).get(name)?.hold.as_ref().is_some_and(|it| it != "3s")
    {
        return None;
    }
    Some(format!(
        "{name} stops before each new release starts, and Caddy holds its requests for only 3s. \
         To hold them longer: `deployinator setup --service {name} --hold 60s`"
    ))
}

/// Says what a TCP probe misses, for a site or `restart_if_hung`.
/// This host's settings stand for all.
pub(crate) fn probe_warning(
    context: &Context,
    name: &ServiceName,
    release: &Release,
) -> Option<String> {
    let settings = context.configuration.settings();
    let service = settings.services.get(name)?;
    let defined = config::Definition::of(release, name, &service.host_keys).ok()?;
    let probe = service.probe.as_ref().or(defined.probe.as_ref());
    if defined.restart_if_hung.is_some() && matches!(probe, None | Some(ProbeSpec::Tcp { .. })) {
        return Some(format!(
            "restart_if_hung of {name} needs an HTTP, gRPC or command probe to see a hang"
        ));
    }

    read(context).get(name)?;
    let place = match (&service.probe, defined.probe) {
        (Some(ProbeSpec::Tcp { .. }), _) => "with `deployinator hosts configure FILE`",
        (None, Some(ProbeSpec::Tcp { .. })) => "in deployinator.toml",
        _ => return None,
    };
    Some(format!(
        "the TCP probe of {name} passes even if it hangs or answers only errors. Set \
         probe = {{ kind = \"http\", lenient = true }} {place}"
    ))
}
