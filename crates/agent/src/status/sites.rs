//! The sites that `setup` has saved on this host, for display and advice.

use std::{collections::BTreeMap, fs};

use model::{Release, ServiceName};
use serde::Deserialize;

use crate::context::Context;

#[derive(Default, Deserialize)]
pub(super) struct Site {
    pub(super) domains: Vec<String>,
    hold: Option<String>,
}

/// The command line replaces the file without a reload, so it is not cached. A missing or damaged
/// file is not an error.
pub(super) fn read(context: &Context) -> BTreeMap<ServiceName, Site> {
    let json = fs::read(context.state.path().join("sites.json")).unwrap_or_default();
    serde_json::from_slice(&json).unwrap_or_default()
}

/// Advises a hold for an exclusive service, unless the user has chosen one. The proposed time
/// covers the default drain of 30 s, which one WebSocket can use up.
pub(crate) fn hold_warning(
    context: &Context,
    name: &ServiceName,
    release: &Release,
) -> Option<String> {
    if !release.is_exclusive(name) || read(context).get(name)?.hold.is_some() {
        return None;
    }
    Some(format!(
        "{name} stops before each new release starts, and Caddy holds its requests for only 3s. \
         To hold them longer: `deployinator setup --service {name} --hold 60s`"
    ))
}
