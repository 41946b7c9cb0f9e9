//! Warnings about the hosts that the inventory lists.

use config::{Inventory, Settings};
use ports::Inventory as _;

use crate::adapters;

/// Checks a static inventory.
pub(super) fn static_warning(settings: &Settings) -> Option<String> {
    let Inventory::Static { hosts } = &settings.inventory else { return None };
    bootstrap_expect_warning(settings, hosts.len(), "in inventory.hosts")
}

/// Runs the inventory program once, if there is one, and checks its output.
pub(crate) async fn program_warnings(settings: &Settings) -> Vec<String> {
    let Inventory::Program { program, poll, port } = &settings.inventory else { return Vec::new() };
    let inventory = adapters::program_inventory(settings, program, *poll, *port);
    // Ignore a listing error here; the inventory's notice reports it.
    let total = ports::inventory::present(&inventory.list().await.unwrap_or_default()).count();
    let notice = inventory.notice().map(|notice| format!("this host {notice}"));
    notice
        .into_iter()
        .chain(bootstrap_expect_warning(settings, total, "that inventory.command lists"))
        .collect()
}

/// Warns if `cluster.bootstrap_expect` is less than a majority of the hosts. This is not an error,
/// because the fleet may have grown since the cluster formed.
fn bootstrap_expect_warning(settings: &Settings, total: usize, source: &str) -> Option<String> {
    let majority = total / 2 + 1;
    (settings.cluster.bootstrap_expect < majority).then(|| {
        format!(
            "cluster.bootstrap_expect: two clusters can form from the {total} hosts {source}; before the first one forms, set it to a majority ({majority} to {total})"
        )
    })
}
