//! Each top-level module of the agent imports only the modules below it, so they cannot form a
//! cycle.
//!
//! Out of scope: paths that reach the crate root through `super`.

use std::path::Path;

use super::tree::Tree;
use crate::verify::Problem;

const SOURCE_DIR: &str = "crates/agent/src";

/// Lowest first. Keep "Inside the agent" in docs/ARCHITECTURE.md in step.
const LAYERS: &[&str] = &[
    "tasks",
    "log_record",
    "state_dir",
    "configuration",
    "adapters",
    "cluster",
    "trust",
    "context",
    "distribution",
    "secrets",
    "services",
    "system",
    "status",
    "notifications",
    "leader",
    "membership",
    "metrics",
    "grpc",
    "startup",
    "lib",
    "main",
];

pub(super) fn check(tree: &Tree) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (path, text) in tree.with_extension("rs") {
        let Some(module) = top_level_module(path) else { continue };
        let Some(layer) = LAYERS.iter().position(|name| *name == module) else {
            problems.push(Problem::in_file(
                path,
                format!("`{module}` has no layer; add it in {}", file!()),
            ));
            continue;
        };
        for (line, name) in root_imports(text) {
            if LAYERS[layer + 1..].contains(&name) {
                let advice = "move the shared item down, or pass it as an argument";
                problems.push(Problem::at(
                    path,
                    line,
                    format!("`{module}` imports the higher layer `{name}`; {advice}"),
                ));
            }
        }
    }
    problems
}

fn top_level_module(path: &Path) -> Option<&str> {
    let first = path.strip_prefix(SOURCE_DIR).ok()?.iter().next()?;
    Some(first.to_str()?.trim_end_matches(".rs"))
}

/// The line and first segment of each path that starts with `crate::`, including those in
/// `crate::{a::b, c}`.
fn root_imports(text: &str) -> Vec<(usize, &str)> {
    let mut imports = Vec::new();
    for (start, prefix) in text.match_indices("crate::") {
        let before = &text[..start];
        if before.rsplit('\n').next().is_some_and(|line| line.trim_start().starts_with("//")) {
            continue;
        }
        let line = before.matches('\n').count() + 1;
        let rest = &text[start + prefix.len()..];
        let paths = rest.strip_prefix('{').map_or_else(|| vec![rest], group_items);
        imports.extend(paths.into_iter().map(|path| (line, first_segment(path))));
    }
    imports
}

/// The text from the start of each item of a group. `group` begins after the opening brace.
fn group_items(group: &str) -> Vec<&str> {
    let mut items = vec![group];
    let mut depth = 0;
    for (at, character) in group.char_indices() {
        match character {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => items.push(&group[at + 1..]),
            _ => (),
        }
    }
    items
}

fn first_segment(path: &str) -> &str {
    path.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(file: &str, text: &str) -> Vec<String> {
        check(&Tree::from_files(&[(&format!("{SOURCE_DIR}/{file}"), text)]))
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn only_imports_of_higher_layers_are_problems() {
        let allowed =
            "//! See [`crate::grpc`].\nuse crate::{adapters::web, host_of, tasks::{Task, status}};";
        assert_eq!(problems("adapters/aws/mod.rs", allowed), [""; 0]);
        for text in [
            "\nuse crate::{\n    tasks::{Task, Tasks},\n    cluster::link,\n};",
            "\nfn f(_: crate::cluster::Link) {}",
        ] {
            let found = problems("adapters/aws/mod.rs", text);
            assert_eq!(found.len(), 1, "{found:?}");
            assert!(
                found[0].contains("mod.rs:2: `adapters` imports the higher layer `cluster`"),
                "{found:?}"
            );
        }
    }

    #[test]
    fn a_new_module_needs_a_layer() {
        assert!(problems("cache.rs", "")[0].contains("`cache` has no layer"));
    }
}
