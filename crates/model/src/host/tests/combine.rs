//! Merging the observations of several instances.

use super::fence;
use crate::host::{Exit, Observation, Process, merge_observations};

/// Parses one keeper's state: `-` is stopped, `a2` is release a running under fence 2, and `!a2`
/// has exited. A number after `/` is the keeper's newest fence, if that differs.
fn keeper(text: &str) -> Observation {
    let (process, newest) = text.split_once('/').unwrap_or((text, ""));
    let parse_process = |text: &str| {
        let (release, revision) = text.split_at(1);
        (release.parse().unwrap(), fence(revision.parse().unwrap()))
    };
    let (process, started) = match process.strip_prefix('!') {
        _ if process == "-" => (Process::Stopped, None),
        Some(text) => {
            let (release, fence) = parse_process(text);
            (
                Process::Exited { release, fence, exit: Exit::Code(3), restarts: 1, note: None },
                Some(fence),
            )
        }
        None => {
            let (release, fence) = parse_process(process);
            let running = Process::Running {
                release,
                fence,
                pid: 7,
                restarts: 1,
                ready: true,
                status: None,
                readiness_unknown: false,
            };
            (running, Some(fence))
        }
    };
    let newest = newest.parse().map(fence).ok();
    Observation {
        change_count: 4,
        process,
        migration: None,
        fence: newest.or(started),
        beside: None,
        instances: vec![],
    }
}

fn keepers(text: &str) -> Vec<Observation> {
    text.split_whitespace().map(keeper).collect()
}

/// The merged state, in the same notation.
fn merged(keepers: &str, present: usize) -> String {
    match merge_observations(&self::keepers(keepers), present).process {
        Process::Stopped => "-".to_owned(),
        Process::Running { release, fence, .. } => format!("{release}{}", fence.revision.0),
        Process::Exited { release, fence, .. } => format!("!{release}{}", fence.revision.0),
    }
}

#[test]
fn instance_states_merge_into_one() {
    for (keepers, expected, why) in [
        ("a1 a1 a1", "a1", "all run"),
        ("- - -", "-", "all are stopped"),
        ("-/1 -/1 -/1", "-", "all were stopped"),
        ("a1 !a1 a1", "!a1", "one has exited"),
        ("a2 !a2 -", "!a2", "one has exited while they were being started"),
        ("a2 - -", "-", "a start was interrupted after the first"),
        ("a2 -/1 -/1", "-", "a start was interrupted, after an earlier stop"),
        ("a2 -/2 a2", "-", "one could not be started"),
        ("-/2 a1 a1", "a1", "a stop was interrupted after the first"),
        ("-/2 -/2 a1", "a1", "a stop was interrupted after the second"),
        ("-/2 a1/2 a1", "a1", "a stop was interrupted while the second was stopping"),
        ("a1/2 a1 a1", "a1", "a stop was interrupted before it had an effect"),
        ("-/2 !a1 a1", "!a1", "a stop was interrupted, and one has exited by itself before"),
        ("a2 a1 a2", "a1", "the oldest fence wins until all instances have restarted"),
        ("b2 a1 -", "a1", "unreachable state; the next call stops it"),
    ] {
        assert_eq!(merged(keepers, 3), expected, "{keepers}: {why}");
    }
}

#[test]
fn surplus_instance_counts_only_while_running() {
    assert_eq!(merged("a1 - -", 1), "a1", "instances that are not started yet should not count");
    assert_eq!(merged("a1 - a1", 1), "a1", "a running surplus instance is visible");
    assert_eq!(merged("- a1 -/2", 1), "a1");
    let one = merge_observations(&keepers("a1 - -"), 1);
    assert_eq!(one.instances, [], "a single instance is not listed");
    let two = merge_observations(&keepers("a1 - a1"), 1);
    assert_eq!(two.instances.len(), 2);
}

#[test]
fn change_count_and_fence_cover_all_instances() {
    let all = keepers("a1/5 -/3 -");
    let before = merge_observations(&all, 3);
    assert_eq!((before.change_count, before.fence), (12, Some(fence(5))));
    assert_eq!(merge_observations(&all, 1).change_count, 12, "independent of the instance count");
}

#[test]
fn restarts_are_summed_and_ready_needs_all() {
    let mut all = keepers("a1 a1");
    let summary = |all: &[Observation]| match merge_observations(all, 2).process {
        Process::Running { restarts, ready, status, pid, .. } => (restarts, ready, status, pid),
        other => panic!("{other:?}"),
    };
    assert_eq!(summary(&all), (2, true, None, 7));
    if let Process::Running { ready, status, pid, .. } = &mut all[1].process {
        *ready = false;
        *status = Some("warming up".to_owned());
        *pid = 8;
    }
    assert_eq!(summary(&all), (2, false, Some("warming up".to_owned()), 7));
}
