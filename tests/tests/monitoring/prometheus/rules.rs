//! The alert rules, without a fleet.

use std::process::Stdio;

use anyhow::Result;

use super::{RULES, RUNBOOKS, server::promtool};

#[test]
fn promtool_accepts_the_rules_and_passes_their_unit_tests() -> Result<()> {
    promtool(
        &["check", "rules", "--lint-fatal", "../packaging/monitoring/rules.yaml"],
        Stdio::null(),
    )?;
    promtool(&["test", "rules", "tests/monitoring/prometheus/rules.test.yaml"], Stdio::null())
}

#[test]
fn every_alert_has_a_unit_test_and_links_to_its_runbook() {
    let rules: Vec<_> =
        RULES.split("- alert: ").skip(1).filter_map(|rule| rule.split_once('\n')).collect();
    assert_eq!(rules.len(), RUNBOOKS.matches("\n### Deployinator").count());
    for (name, rule) in rules {
        let severity = if rule.contains("severity: critical") { "Critical" } else { "Warning" };
        assert!(
            RUNBOOKS.contains(&format!("### {name}\n\n{severity}.")),
            "{name} has no runbook with its severity"
        );
        assert!(
            rule.contains(&format!("/monitoring.md#{}\n", name.to_lowercase())),
            "{name} has a wrong link"
        );
        assert!(rule.contains("description: "), "{name} does not give the first step");
        assert!(
            include_str!("rules.test.yaml").contains(&format!("\"{name}\"")),
            "{name} has no test"
        );
    }
}
