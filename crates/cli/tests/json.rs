//! Golden tests of `--output json` against a scripted agent. `json.golden` has the full output, and
//! docs/json.md has examples. Regenerate both with `JSON_PAGE=write cargo test -p cli json`.

use std::{fs, path::PathBuf};

use api::{
    fake::{FakeAgent, Script, StreamStep},
    refusal,
    v1::{
        self, ClusterShowResponse, Ended, Outcome, PushResponse, events_response, watch_response,
    },
};
use model::{
    Revision, RolloutId,
    fleet::{Event, EventKind, Operator, Refusal},
    time::WallTime,
};
use serde_json::Value;

use crate::support::{fleet, start, wait_for_exit};

/// Records each command, its exit code and its output, in the format of `tests/released`.
const GOLDEN: &str = "tests/json.golden";
const PAGE: &str = "../../docs/json.md";

/// Asserts a file's content, or rewrites the file if `JSON_PAGE` is set.
fn assert_file(file: &str, expected: &str) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(file);
    if std::env::var_os("JSON_PAGE").is_some() {
        fs::write(path, expected).unwrap();
        return;
    }
    let found = fs::read_to_string(path).unwrap_or_default();
    let differs = found.lines().zip(expected.lines()).find(|(found, expected)| found != expected);
    assert!(
        found == expected,
        "{file} is not what the command line prints: {differs:#?}\nJSON_PAGE=write cargo test -p cli json regenerates it"
    );
}

/// A command to run, and its heading in the docs.
struct Example {
    heading: &'static str,
    /// Separated by spaces. An underscore stands for a space within an argument.
    arguments: &'static str,
    code: i32,
    script: Script,
}

fn example(heading: &'static str, arguments: &'static str, script: Script) -> Example {
    Example { heading, arguments, code: 0, script }
}

fn event(revision: u64, kind: EventKind) -> v1::Event {
    v1::Event::from(&Event {
        revision: Revision(revision),
        index: 0,
        at: WallTime(fleet::AT_MS),
        service: Some("web".parse().unwrap()),
        rollout: Some(RolloutId(42)),
        host: None,
        kind,
    })
}

fn end() -> Ended {
    Ended {
        rollout: 42,
        outcome: Outcome::RolledBack.into(),
        exit_code: 1,
        rollback: Some(50),
        rollback_outcome: Some(Outcome::Completed.into()),
        reason: "h1: exited with code 3".into(),
        next: "fix the release and push it again; this one is quarantined".into(),
        failures: vec![fleet::failure_on_h1(Some("dir-2222"))],
        ..Ended::default()
    }
}

/// A script with a representative response for each call.
fn script() -> Script {
    let release = fleet::release("dir-2222");
    let pushed = PushResponse { rollout: 42, release: Some(release), ..PushResponse::default() };
    let began = |kind| event(42, kind);
    let began = began(EventKind::RolloutBegan {
        release: Some("dir-2222".parse().unwrap()),
        why: model::fleet::RolloutKind::Push,
        by: Operator::new("ci", "merge 12"),
    });
    Script {
        push: Some(Ok(pushed)),
        preview: Some(Ok(fleet::preview())),
        status: Some(Ok(fleet::status())),
        history: fleet::history(),
        cluster: Some(Ok(fleet::cluster())),
        backup: Some(fleet::backup()),
        recovery: Some(Ok(fleet::recovery())),
        watches: [vec![
            StreamStep::Send(watch_response::Item::Event(began.clone())),
            StreamStep::Send(watch_response::Item::Ended(end())),
        ]]
        .into(),
        events: [vec![StreamStep::Send(events_response::Item::Event(began))]].into(),
        logs: [vec![StreamStep::Send(fleet::host_reached()), StreamStep::Send(fleet::lines())]]
            .into(),
        ..Script::default()
    }
}

fn examples() -> Vec<Example> {
    let soaked = vec![
        StreamStep::Send(watch_response::Item::Event(event(46, EventKind::WaveSoaked { wave: 0 }))),
        StreamStep::Send(watch_response::Item::Picture(fleet::status())),
    ];
    let drained = |heading, arguments| {
        let mut waiting = fleet::status();
        waiting.services[0].hosts[3].change = None;
        example(
            heading,
            arguments,
            Script { statuses: [waiting.clone(), waiting].into(), ..script() },
        )
    };
    let quarantined = Refusal::Quarantined {
        release: "dir-0bad".parse().unwrap(),
        reason: "exited with code 3".into(),
    };
    let refusal = refusal::refused_for_service(&"web".parse().unwrap(), &quarantined);
    let rebuilt = ClusterShowResponse { cluster: fleet::NEW_CLUSTER.into(), ..fleet::cluster() };
    let examples = vec![
        example("push", "push . --service web", script()),
        Example { code: 1, ..example("push --wait", "push . --service web --wait", script()) },
        example(
            "push --until canary",
            "push . --service web --until canary",
            Script { watches: [soaked].into(), ..script() },
        ),
        example("push --dry-run", "push . --service web --dry-run", script()),
        Example { code: 1, ..example("watch", "watch r42 --service web", script()) },
        example("status", "status", script()),
        example(
            "system status",
            "system status",
            Script {
                status: Some(Ok(v1::StatusResponse {
                    services: Vec::new(),
                    ..crate::system::status()
                })),
                ..script()
            },
        ),
        example("history", "history --service web", script()),
        example("rollback", "rollback --service web", script()),
        example("restart", "restart --service web", script()),
        example("pause", "pause --service web", script()),
        example("resume", "resume --service web", script()),
        example("abort", "abort --service web", script()),
        example("events", "events", script()),
        example("logs", "logs --service web", script()),
        example("locks list", "locks list", script()),
        example("locks break", "locks break h2 --service web --reason it_burned --yes", script()),
        example("hosts list", "hosts list", script()),
        example("whoami", "whoami", script()),
        example("ban list", "ban list", script()),
        drained("hosts drain --wait", "hosts drain h4 --wait"),
        example("hosts admit", "hosts admit h4", script()),
        example("hosts exclude", "hosts exclude h3 --reason broken_fan --yes", script()),
        example("hosts include", "hosts include h3", script()),
        example("hosts remove", "hosts remove h2 --reason it_burned --yes", script()),
        example("migration show", "migration show", script()),
        example(
            "migration resolve",
            "migration resolve dir-2222 succeeded --service web --reason looked_into_it --yes",
            script(),
        ),
        example(
            "schema show",
            "schema show",
            Script { status: Some(Ok(crate::databases::status())), ..script() },
        ),
        example("quarantine list", "quarantine list", script()),
        example(
            "quarantine release",
            "quarantine release dir-0bad --service web --reason the_disk_was_full --yes",
            script(),
        ),
        example("policy show", "policy show", script()),
        example("policy set", "policy set POLICY --service web", script()),
        example("cluster show", "cluster show", script()),
        example(
            "cluster bootstrap",
            "cluster bootstrap --without h3 --reason it_burned --yes",
            script(),
        ),
        example("cluster backup", "cluster backup --to BACKUP", script()),
        example(
            "cluster recover",
            "cluster recover --lost h2 --lost h3 --reason it_burned --yes",
            Script { cluster: Some(Ok(rebuilt)), ..script() },
        ),
        Example {
            code: 5,
            ..example(
                "errors",
                "push . --service web",
                Script { push: Some(Err(refusal)), ..script() },
            )
        },
    ];
    examples.into_iter().chain(gate_examples()).collect()
}

fn gate_examples() -> [Example; 7] {
    let status = crate::gates::status(&["gate_approval!"]);
    let snapshot = StreamStep::Send(watch_response::Item::Picture(status.clone()));
    let gated = |arguments| {
        let watches = [vec![snapshot.clone(); 2]].into();
        example(
            arguments,
            arguments,
            Script { status: Some(Ok(status.clone())), watches, ..script() },
        )
    };
    [
        Example { code: 3, ..gated("watch r42 --until held") },
        gated("approve r42"),
        gated("gate open review --reason hotfix --yes"),
        gated("freeze --reason incident"),
        gated("thaw"),
        gated("quarantine add dir-0bad --reason leak"),
        gated("rollback --quarantine --dry-run"),
    ]
}

/// Reduces each array of objects to its longest entry.
fn abridge(value: Value) -> Value {
    match value {
        Value::Array(items) if items.iter().all(Value::is_object) => {
            let longest = items.into_iter().map(abridge).max_by_key(|item| item.to_string().len());
            Value::Array(longest.into_iter().collect())
        }
        Value::Array(items) => Value::Array(items.into_iter().map(abridge).collect()),
        Value::Object(fields) => {
            Value::Object(fields.into_iter().map(|(name, field)| (name, abridge(field))).collect())
        }
        other => other,
    }
}

/// Pretty-prints a single object, or prints several objects one per line.
fn format_example(out: &str) -> String {
    let read = |line| abridge(serde_json::from_str(line).expect("each line should be JSON"));
    let values: Vec<Value> = out.lines().map(read).collect();
    match &values[..] {
        [one] => serde_json::to_string_pretty(one).unwrap(),
        several => several.iter().map(Value::to_string).collect::<Vec<_>>().join("\n"),
    }
}

/// Replaces the example below `heading`. Commands that share another command's format have no
/// heading, and are skipped.
fn replace_example(page: &str, heading: &str, example: &str) -> String {
    let title = format!("### {heading}\n");
    let Some(at) = page.find(&title) else { return page.to_owned() };
    let block_start =
        at + page[at..].find("```json\n").expect("missing JSON block") + "```json\n".len();
    let block_end =
        block_start + page[block_start..].find("\n```").expect("unterminated JSON block");
    format!("{}{example}{}", &page[..block_start], &page[block_end..])
}

#[tokio::test]
async fn documented_json_output_is_current() {
    let dir = tempfile::tempdir().unwrap();
    let policy = dir.path().join("policy.toml");
    fs::write(&policy, "max_unavailable = 2\n").unwrap();
    let backup = dir.path().join("fleet.backup").display().to_string();
    let substitute = |argument: &str| {
        argument.replace("POLICY", policy.to_str().unwrap()).replace("BACKUP", &backup)
    };
    let mut page =
        fs::read_to_string(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(PAGE)).unwrap();
    let mut golden = String::new();
    let known: Vec<&str> = examples().iter().map(|example| example.heading).collect();
    let headings = page.lines().filter_map(|line| line.strip_prefix("### "));
    let unknown: Vec<&str> = headings.filter(|heading| !known.contains(heading)).collect();
    assert!(unknown.is_empty(), "docs/json.md has unknown examples: {unknown:?}");
    for Example { heading, arguments, code, script } in examples() {
        let agent = FakeAgent::start(script).await;
        let input: Vec<String> =
            arguments.split(' ').map(|argument| substitute(&argument.replace('_', " "))).collect();
        let input: Vec<&str> =
            input.iter().map(String::as_str).chain(["--output", "json"]).collect();
        let output = wait_for_exit(start(&[&agent], &input)).await;
        assert_eq!(output.code, Some(code), "{heading}: {}{}", output.out, output.err);
        // Make the output independent of the working directory.
        let cwd = fs::canonicalize(".").unwrap().display().to_string();
        let out = output.out.replace(&cwd, "/srv/releases/2222").replace(&backup, "fleet.backup");
        golden += &format!("$ {arguments}\n= {code}\n{out}");
        page = replace_example(&page, heading, &format_example(&out));
    }
    assert_file(GOLDEN, &golden);
    assert_file(PAGE, &page);
}
