//! Chooses the steps of a run, and their order.

use std::{cmp::Reverse, time::Duration};

use anyhow::{Result, bail};

use super::{
    Tier,
    steps::{STEPS, Step, When},
};

/// How long after the time limit a landing's own share may end.
const SHARE_OVERTIME: Duration = Duration::from_mins(25);

pub(super) fn by_name(names: &[String]) -> Result<Vec<&'static Step>> {
    if let Some(name) = names.iter().find(|name| !STEPS.iter().any(|step| step.name == *name)) {
        let known: Vec<&str> = STEPS.iter().map(|step| step.name).collect();
        bail!("no step named {name:?}; there are {}", known.join(", "));
    }
    Ok(STEPS.iter().filter(|step| names.iter().any(|name| name == step.name)).collect())
}

/// With `--landing`, slow steps affected by the changes run last, the most affected first, because
/// time may run out.
pub(super) fn of_tier(tier: &Tier) -> Vec<&'static Step> {
    let (mut steps, mut others): (Vec<_>, Vec<_>) =
        STEPS.iter().partition(|step| is_required(step, tier));
    if let Tier::Landing(_, changes) = tier {
        let changed_files = |step: &Step| match step.when {
            When::Slow { paths, .. } => changes.count_matching(paths),
            _ => 0,
        };
        others.retain(|step| changed_files(step) > 0);
        others.sort_by_key(|step| Reverse(changed_files(step)));
        steps.extend(others);
    }
    steps
}

/// Whether a step may start after `elapsed`. The limit applies only to the slow steps of `--landing`.
pub(super) fn has_time(step: &Step, tier: &Tier, elapsed: Duration, limit: Duration) -> bool {
    let (When::Slow { minutes, .. }, Tier::Landing(..)) = (step.when, tier) else { return true };
    let overtime = if is_required(step, tier) { SHARE_OVERTIME } else { Duration::ZERO };
    elapsed + Duration::from_mins(minutes) <= limit + overtime
}

pub(super) fn is_required(step: &Step, tier: &Tier) -> bool {
    match (step.when, tier) {
        // `.ci/run` has run these already.
        (_, Tier::Landing(..)) if matches!(step.name, "test" | "sim") => false,
        (When::Quick, Tier::Quick(changes)) => {
            !matches!(step.name, "clippy" | "test" | "extended")
                || changes.packages().next().is_some()
        }
        (When::OnRequest, _) | (_, Tier::Quick(_)) => false,
        (When::Quick | When::Default, _) | (_, Tier::All) | (When::Landing, Tier::Landing(..)) => {
            true
        }
        (When::Slow { share, .. }, Tier::Landing(own, _)) => share == Some(own.0),
        (_, Tier::Default) => false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::{
        house::Tree,
        shell::Shell,
        verify::{Changes, tier::Share},
    };

    fn names(steps: Vec<&'static Step>) -> Vec<&'static str> {
        steps.into_iter().map(|step| step.name).collect()
    }

    fn landing(share: Share, files: &[&str]) -> Tier {
        Tier::Landing(share, Changes::new("/r".as_ref(), files.iter().copied(), BTreeMap::new()))
    }

    #[test]
    fn named_steps_run_in_the_usual_order() {
        let steps = by_name(&["survivors", "nix", "fmt"].map(String::from)).unwrap();
        assert_eq!(names(steps), ["fmt", "nix", "survivors"]);
    }

    #[test]
    fn unknown_step_error_lists_valid_steps() {
        let error = by_name(&["tests".to_owned()]).map(names).unwrap_err().to_string();
        assert!(error.contains("\"tests\"") && error.contains("test, extended"), "{error}");
    }

    #[test]
    fn the_shares_and_the_script_cover_all_steps() {
        let in_script = ["test", "sim"];
        let mut covered = BTreeSet::from(in_script);
        for share in Share::all() {
            let steps = names(of_tier(&landing(share, &[])));
            for step in names(of_tier(&Tier::Default)).into_iter().chain(["aws-rollout"]) {
                assert_eq!(steps.contains(&step), !in_script.contains(&step), "{step} in {share}");
            }
            covered.extend(steps);
        }
        assert!(covered.insert("lab-frameworks"), "it runs only for changed files");
        assert_eq!(covered, names(of_tier(&Tier::All)).into_iter().collect());
        assert!(!covered.contains("old-releases"));
    }

    #[test]
    fn landing_adds_affected_steps_within_time_limit() {
        let files = [
            "README.md",
            "crates/ui/a.rs",
            "crates/host/src/images/a.rs",
            "crates/util/ociimage/b.rs",
        ];
        let tier = landing(Share(1), &files);
        let required = names(of_tier(&landing(Share(1), &[])));
        let started_after = |minutes| {
            let mut steps = of_tier(&tier);
            steps.retain(|step| {
                has_time(step, &tier, Duration::from_mins(minutes), Duration::from_mins(60))
            });
            names(steps)
        };
        assert_eq!(
            started_after(0),
            [&required[..], &["images", "monitoring", "lab-setup"]].concat()
        );
        assert_eq!(started_after(60), required);
        assert_eq!([&started_after(85)[..], &["stress", "macos"]].concat(), required);
    }

    #[test]
    fn step_without_a_share_gets_no_overtime() {
        let limit = Duration::from_mins(55);
        for share in Share::all() {
            let tier = landing(share, &["crates/cli/src/commands/init.rs"]);
            let steps = of_tier(&tier);
            let step = steps.iter().find(|step| step.name == "lab-frameworks").unwrap();
            assert!(has_time(step, &tier, Duration::from_mins(30), limit));
            assert!(!has_time(step, &tier, Duration::from_mins(50), limit));
        }
    }

    #[test]
    fn each_path_of_a_slow_step_matches_a_file() {
        let shell = Shell::new(false).unwrap();
        let tree = Tree::read(shell.root()).unwrap();
        let all = Changes::new(
            shell.root(),
            tree.paths().filter_map(|path| path.to_str()),
            BTreeMap::new(),
        );
        for step in STEPS {
            let When::Slow { paths, .. } = step.when else { continue };
            for path in paths {
                assert!(all.count_matching(&[path]) > 0, "{}: {path}", step.name);
            }
        }
    }
}
