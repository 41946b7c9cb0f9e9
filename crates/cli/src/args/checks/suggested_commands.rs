//! Checks that every command suggested in a message or in the docs is accepted by the parser.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{CommandFactory as _, Parser as _};
use model::advice::{RemoveHost, Rollback, SetPolicy};

use super::hold_guide::holds;
use crate::args::Arguments;

pub(super) const PROGRAM: &str = "deployinator ";

pub(super) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().expect("the workspace")
}

pub(super) fn files(dir: &Path, extension: &str, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("a directory of the workspace") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            files(&path, extension, found);
        } else if path.extension().is_some_and(|found| found == extension) {
            found.push(path);
        }
    }
}

fn sources() -> Vec<PathBuf> {
    let mut found = Vec::new();
    for name in ["agent", "api", "cli", "host", "model", "provision", "ui"] {
        files(&root().join("crates").join(name).join("src"), "rs", &mut found);
    }
    found.retain(|path| !path.parent().is_some_and(|folder| folder.ends_with("args/checks")));
    found
}

fn pages() -> Vec<PathBuf> {
    let mut found = vec![root().join("README.md")];
    files(&root().join("docs"), "md", &mut found);
    found
}

/// Returns the spans between backticks. A span cannot cross lines.
pub(super) fn quoted(text: &str) -> Vec<String> {
    text.lines()
        .flat_map(|line| line.split('`').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>())
        .collect()
}

/// Approximates how a source file's strings are printed: joins continued lines, and replaces each
/// format placeholder with `r1`, which is valid as any kind of name.
fn expand_strings(source: &str) -> String {
    let mut out = String::new();
    let mut rest = source;
    while let Some(at) = rest.find("\\\n") {
        out.push_str(&rest[..at]);
        rest = rest[at + 2..].trim_start();
    }
    out.push_str(rest);
    let mut expanded = String::new();
    let mut depth = 0;
    for c in out.chars() {
        match c {
            '{' => depth += 1,
            '}' if depth > 0 => {
                depth -= 1;
                if depth == 0 {
                    expanded.push_str("r1");
                }
            }
            '\n' => {
                depth = 0;
                expanded.push(c);
            }
            _ if depth == 0 => expanded.push(c),
            _ => (),
        }
    }
    expanded
}

/// Returns the commands in a page's fenced code blocks.
fn fenced_commands(page: &str) -> Vec<String> {
    let page = page.replace("\\\n", " ");
    let mut inside = false;
    let mut found = Vec::new();
    for line in page.lines() {
        if line.trim_start().starts_with("```") {
            inside = !inside;
            continue;
        }
        let line = line.trim().trim_start_matches("$ ");
        if inside && line.starts_with(PROGRAM) {
            found.push(line.to_owned());
        }
    }
    found
}

/// Splits a command into unquoted words. For alternatives such as `a|b`, keeps the first.
fn split_args(command: &str) -> Vec<String> {
    let ends =
        [" #", "; ", " | ", " || ", " > ", " && "].iter().filter_map(|end| command.find(end)).min();
    let command = &command[..ends.unwrap_or(command.len())];
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    for c in command.chars().chain([' ']) {
        match (c, quote) {
            ('"' | '\'', None) => quote = Some(c),
            (c, Some(open)) if c == open => quote = None,
            (' ', None) if !word.is_empty() => words.push(std::mem::take(&mut word)),
            (' ', None) => (),
            (c, _) => word.push(c),
        }
    }
    let fill_placeholder = |word: String| match word.as_str() {
        "N" | "GENERATION" | "$id" => "1".to_owned(),
        "SHELL" => "bash".to_owned(),
        word => word.split('|').next().unwrap_or_default().to_owned(),
    };
    words
        .into_iter()
        .map(fill_placeholder)
        .map(|word| word.trim_matches(['[', ']']).to_owned())
        .collect()
}

/// Returns the parser's error, if it rejects the command.
pub(super) fn parse_error(command: &str) -> Option<String> {
    let mut words = split_args(command);
    // The parser checks these values, so their placeholders need an example.
    let key = "04".repeat(if command.contains(" ban ") { 32 } else { 65 });
    for (option, example) in [
        ("--role", "viewer"),
        ("--domain", "example.com"),
        ("--port", "8080"),
        ("--hold", "60s"),
        ("--key", &key),
        ("--address", "10.0.0.1"),
    ] {
        let value =
            words.iter().position(|word| word == option).and_then(|at| words.get_mut(at + 1));
        if let Some(value) =
            value.filter(|it| ["r1", "ROLE", "DOMAIN", "KEY", "IP"].contains(&it.as_str()))
        {
            example.clone_into(value);
        }
    }
    if let Some([_, generation]) = words
        .windows(2)
        .position(|it| it == ["schema", "set"])
        .and_then(|at| words.get_mut(at + 1..at + 3))
        && generation == "r1"
    {
        "1".clone_into(generation);
    }
    let error = Arguments::try_parse_from(words).err()?;
    // clap reports `--help` as an error.
    error.use_stderr().then(|| format!("`{command}`: {error}"))
}

fn parse_errors(commands: impl IntoIterator<Item = String>) -> Vec<String> {
    commands
        .into_iter()
        .filter(|command| command.starts_with(PROGRAM))
        .filter_map(|it| parse_error(&it))
        .collect()
}

#[test]
fn hold_remedies_are_valid_commands() {
    for hold in holds() {
        let advice = api::render_advice(&hold.ends_when());
        assert_eq!(
            parse_errors(quoted(&advice)),
            Vec::<String>::new(),
            "{}: {advice}",
            hold.why.name()
        );
    }
}

#[test]
fn commands_in_messages_exist() {
    let mut errors = Vec::new();
    for path in sources() {
        let source = fs::read_to_string(&path).expect("a source");
        for error in parse_errors(quoted(&expand_strings(&source))) {
            errors.push(format!("{}: {error}", path.display()));
        }
    }
    assert_eq!(errors, Vec::<String>::new());
}

#[test]
fn typed_commands_exist() {
    let rollback = Rollback::of(["web", "worker"]).leaving("r1").to("r2").quarantine();
    let to = Duration::from_secs(90);
    let commands = [
        rollback.to_string(),
        rollback.named(Some("shop")).to_string(),
        SetPolicy::StopFirst("web").to_string(),
        SetPolicy::Deadline { service: "web", key: "healthy", to }.to_string(),
        SetPolicy::File("web").to_string(),
        RemoveHost::ANY.to_string(),
    ];
    assert_eq!(parse_errors(commands), Vec::<String>::new());
}

/// A spelled-out command can split an application, or mistake a live host for a dead one.
#[test]
fn harmful_commands_are_typed() {
    let exempt = ["advice/commands.rs", "stored_text.rs", "tests.rs"];
    // These complete the user's own command, and name no service.
    let corrections = ["`deployinator rollback --to {target}`", "`deployinator policy set FILE`"];
    let mut found = Vec::new();
    for path in sources() {
        if exempt.iter().any(|it| path.ends_with(it)) || path.iter().any(|it| it == "tests") {
            continue;
        }
        let source = fs::read_to_string(&path).expect("a source");
        let shipped = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for line in shipped.lines().filter(|line| !line.trim_start().starts_with("//")) {
            let verbs = ["rollback", "policy set", "hosts remove"];
            if verbs.iter().any(|verb| line.contains(&format!("{PROGRAM}{verb}")))
                && !corrections.iter().any(|it| line.contains(it))
            {
                found.push(format!("{}: {}", path.display(), line.trim()));
            }
        }
    }
    assert_eq!(found, Vec::<String>::new(), "use the types of model::advice");
}

/// A suggested command must include the program name, so that it can be pasted.
#[test]
fn suggested_commands_are_complete() {
    let parser = Arguments::command();
    let verbs: Vec<&str> = parser.get_subcommands().map(clap::Command::get_name).collect();
    for path in sources() {
        let source = expand_strings(&fs::read_to_string(&path).expect("a source"));
        let code = source.lines().filter(|line| !line.trim_start().starts_with("//"));
        // A bare `people` refers to the configuration table, not to the command.
        // Nor is `data = "one-host"` one.
        let is_setting = |snippet: &String| snippet == "people" || snippet.starts_with("data = ");
        for snippet in code.flat_map(quoted).filter(|snippet| !is_setting(snippet)) {
            let first = snippet.split(' ').next().unwrap_or_default();
            assert!(!verbs.contains(&first), "{}: `{snippet}`", path.display());
        }
    }
}

#[test]
fn commands_in_docs_exist() {
    let mut command_count = 0;
    for path in pages() {
        let page = fs::read_to_string(&path).expect("a page");
        let commands: Vec<String> =
            quoted(&page).into_iter().chain(fenced_commands(&page)).collect();
        command_count += commands.iter().filter(|command| command.starts_with(PROGRAM)).count();
        assert_eq!(parse_errors(commands), Vec::<String>::new(), "{}", path.display());
    }
    assert!(command_count > 20, "only {command_count} commands were found in the pages");
}
