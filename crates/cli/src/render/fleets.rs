//! The output of `fleets list`.

use provision::saved_fleets::SavedFleet;
use serde_json::{Value, json};

use super::{paint::Paint, table::Table};
use crate::failure::Failure;

type Named = (Result<SavedFleet, Failure>, String);

pub(super) fn text(fleets: &[Named], used: Option<&str>, paint: Paint) -> String {
    if fleets.is_empty() {
        return "no fleets are saved; add one: `deployinator fleets add NAME --agent ADDRESS`".into();
    }
    let mut table = Table::new(["fleet", "agents", ""]);
    for (known, name) in fleets {
        let agents = match known {
            Ok(known) => known.agents.join(", "),
            Err(failure) => paint.bad(&failure.text),
        };
        let is_used = if used == Some(name) { paint.good("default") } else { String::new() };
        table.row([name.clone(), agents, is_used]);
    }
    table.text(paint)
}

pub(super) fn json(fleets: &[Named], used: Option<&str>) -> Value {
    let one = |(known, name): &Named| {
        let agents = known.as_ref().ok().map(|known| &known.agents);
        json!({ "name": name, "agents": agents, "used": used == Some(name) })
    };
    json!({ "fleets": fleets.iter().map(one).collect::<Vec<_>>() })
}
