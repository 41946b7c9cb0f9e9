//! Checks that the CLI uses no Linux-only paths, which the type check in the `macos` step cannot
//! detect.

use anyhow::Result;

use super::tree::Tree;
use crate::{shell::Shell, verify::Problem};

/// The code that must be portable.
const PACKAGE: &str = "cli";
const MACOS_TARGET: &str = "aarch64-apple-darwin";

const LINUX_PATHS: [&str; 3] = ["\"/proc/", "\"/sys/", "\"/run/systemd"];

pub(super) fn check(shell: &Shell, tree: &Tree) -> Result<Vec<Problem>> {
    // Exclude build-time dependencies, which Cargo resolves for the build machine.
    let mut command =
        shell.cargo(["tree", "--locked", "--edges", "normal,no-proc-macro", "--prefix", "none"]);
    command.args(["--format", "{p}", "--package", PACKAGE, "--target", MACOS_TARGET]);
    Ok(problems(&shell.read(command)?, tree))
}

/// `crate_list` has a crate on each line: `api v0.1.0 (/repo/crates/api)`.
fn problems(crate_list: &str, tree: &Tree) -> Vec<Problem> {
    let folders =
        crate_list.lines().filter_map(|line| line.split_once("/crates/")?.1.split(')').next());
    let folders: Vec<String> = folders.map(|name| format!("crates/{name}/src")).collect();
    let sources = tree
        .with_extension("rs")
        .filter(|(path, _)| folders.iter().any(|folder| path.starts_with(folder)));
    let problems = sources.flat_map(|(path, text)| {
        let lines = (1..).zip(text.lines());
        let found = lines.filter(|(_, line)| LINUX_PATHS.iter().any(|path| line.contains(path)));
        found.map(move |(number, _)| {
            let text = format!("only Linux has this path, but {PACKAGE} must also work on macOS");
            Problem::at(path, number, text)
        })
    });
    problems.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem_messages(crate_list: &str) -> Vec<String> {
        let source = "fn f() {\n    read(\"/proc/self/exe\");\n}\n";
        let tree = Tree::from_files(&[
            ("crates/agent/src/a.rs", source),
            ("crates/api/src/b.rs", "fn f() {}\n"),
        ]);
        problems(crate_list, &tree).iter().map(Problem::to_string).collect()
    }

    #[test]
    fn portable_code_passes() {
        let crate_list =
            "cli v0.1.0 (/repo/crates/cli)\napi v0.1.0 (/repo/crates/api) (*)\nlibc v0.2.191\n";
        assert_eq!(problem_messages(crate_list), Vec::<String>::new());
    }

    #[test]
    fn linux_path_is_reported_with_line() {
        let found = problem_messages("agent v0.1.0 (/repo/crates/agent)\n");
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].starts_with("crates/agent/src/a.rs:2: only Linux has this"), "{found:?}");
    }
}
