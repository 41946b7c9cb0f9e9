//! The output of `fleets list`.

use provision::saved_fleets::SavedFleet;
use serde_json::{Value, json};

use super::{paint::Paint, table::Table};
use crate::failure::Failure;

type FleetEntry = (Result<SavedFleet, Failure>, String);

pub(super) fn text(fleets: &[FleetEntry], default_name: Option<&str>, paint: Paint) -> String {
    if fleets.is_empty() {
        return "no fleets are saved; add one: `deployinator fleets add NAME --agent ADDRESS`"
            .into();
    }
    let mut table = Table::new(["fleet", "agents", ""]);
    for (saved, name) in fleets {
        let agents = match saved {
            Ok(saved) => saved.agents.join(", "),
            Err(failure) => paint.bad(&failure.text),
        };
        let marker = if default_name == Some(name) { paint.good("default") } else { String::new() };
        table.row([name.clone(), agents, marker]);
    }
    table.text(paint)
}

pub(super) fn json(fleets: &[FleetEntry], default_name: Option<&str>) -> Value {
    let to_json = |(saved, name): &FleetEntry| {
        let agents = saved.as_ref().ok().map(|saved| &saved.agents);
        json!({ "name": name, "agents": agents, "used": default_name == Some(name) })
    };
    json!({ "fleets": fleets.iter().map(to_json).collect::<Vec<_>>() })
}
