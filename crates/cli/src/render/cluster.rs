//! The text output of `cluster show`.

use std::fmt::Write as _;

use api::v1::ClusterShowResponse;

use super::{paint::Paint, stale, table::Table};

pub(super) fn cluster(cluster: &ClusterShowResponse, paint: Paint) -> String {
    let mut text = stale::banner(cluster, paint);
    let leader = cluster.leader.as_deref().unwrap_or("no leader");
    let voters = cluster.voters.len();
    let _ = writeln!(
        text,
        "cluster {}  leader {leader}  revision {}  level {}",
        paint.strong(super::ids::without_long_uuid(&cluster.cluster)),
        cluster.revision,
        cluster.fleet_level
    );
    let _ = writeln!(
        text,
        "{voters} voters (quorum {}), {} hosts",
        voters / 2 + 1,
        cluster.hosts.len()
    );
    if let Some(why) = &cluster.level_held {
        let _ = writeln!(text, "{} {why}", paint.busy("notice:"));
    }
    let mut table = Table::new(["host", "role", "address", "node", ""]);
    for member in cluster.voters.iter().chain(&cluster.learners) {
        let is_missing = cluster.stale && cluster.missing.contains(&member.host);
        let silent = if is_missing || cluster.silent.contains(&member.host) {
            paint.bad("unreachable")
        } else {
            String::new()
        };
        let role = cluster.role_of(&member.host).to_owned();
        table.row([
            member.host.clone(),
            role,
            member.address.clone(),
            super::ids::without_long_uuid(&member.node).to_owned(),
            silent,
        ]);
    }
    text.push_str(&table.text(paint));
    let followers = cluster.silent.iter().filter(|host| cluster.role_of(host) == "follower");
    let silent: Vec<&str> = followers.map(String::as_str).collect();
    if !silent.is_empty() && !cluster.stale {
        let _ = write!(
            text,
            "\n{}",
            paint.bad(&format!("unreachable followers: {}", silent.join(", ")))
        );
    }
    text
}
