//! The text output of `quarantine list`.

use api::{application::Names, v1::StatusResponse};
use model::RolloutId;

use super::{dates, paint::Paint, stale, table::Table};

pub(super) fn quarantine(status: &StatusResponse, paint: Paint) -> String {
    let mut text = stale::banner(status, paint);
    let mut table = Table::new(["service", "release", "rollout", "since", "reason"]);
    for service in status.with_system() {
        let mut names = Names::default();
        names.add_service(service);
        for entry in &service.quarantine {
            let rollout = entry
                .rollout
                .map_or_else(|| "-".to_owned(), |rollout| RolloutId(rollout).to_string());
            table.row([
                service.service.clone(),
                names.of(&entry.release),
                rollout,
                entry.at_ms.map_or_else(|| "-".to_owned(), dates::day),
                entry.reason.clone(),
            ]);
        }
    }
    if table.is_empty() {
        text.push_str("no release is quarantined");
        return text;
    }
    text.push_str(&table.text(paint));
    text.push_str(
        "\n  next: push a fixed release, or allow one again: \
         `deployinator quarantine lift RELEASE --service SERVICE --reason WHY`",
    );
    text
}
