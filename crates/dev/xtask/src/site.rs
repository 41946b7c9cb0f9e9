//! Builds the manual as a web site with mdBook, in `target/site`.
//!
//! The pages are copied with the repository's layout, so that their relative links work unchanged.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};

use crate::{
    house::{self, Tree},
    metadata::Metadata,
    shell::Shell,
    tools::MDBOOK,
    verify::{Problem, StepResult},
};

const SUMMARY: &str = "docs/SUMMARY.md";
const CONFIGURATION: &str = "docs/book.toml";

pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let tree = Tree::read(shell.root())?;
    let problems = unlisted_pages(&tree);
    if !problems.is_empty() {
        return Ok(StepResult::from_problems(problems));
    }
    let target = Metadata::of_workspace(shell)?.target_directory;
    let book = target.join("site-source");
    let site = target.join("site");
    copy_sources(shell.root(), &tree, &book)?;
    let mut command = Command::new(MDBOOK.install(shell)?);
    command.arg("build").arg(&book).arg("--dest-dir").arg(&site).env("MDBOOK_LOG", "warn");
    let output = command.output().context("run mdbook")?;
    // mdBook exits with 0 after a warning, such as of an unclosed tag that hides text.
    if !output.status.success() || !output.stderr.is_empty() {
        return Ok(StepResult::Failed {
            report: String::from_utf8_lossy(&output.stderr).into_owned(),
        });
    }
    Ok(StepResult::Passed {
        notes: vec![format!("the site is in {}", site.join("index.html").display())],
    })
}

/// Reports the pages that the table of contents does not list, because mdBook would leave them out.
fn unlisted_pages(tree: &Tree) -> Vec<Problem> {
    let listed: BTreeSet<PathBuf> = house::linked_paths(tree, Path::new(SUMMARY)).collect();
    let pages = tree.with_extension("md").map(|(path, _)| path);
    let unlisted = pages.filter(|path| *path != Path::new(SUMMARY) && !listed.contains(*path));
    unlisted
        .map(|path| Problem::in_file(SUMMARY, format!("does not list {}", path.display())))
        .collect()
}

/// Copies the pages, and the files that they link to. A linked folder gets an index page.
fn copy_sources(root: &Path, tree: &Tree, book: &Path) -> Result<()> {
    if book.exists() {
        fs::remove_dir_all(book).with_context(|| format!("remove {}", book.display()))?;
    }
    let write = |path: &Path, content: &[u8]| {
        let path = book.join(path);
        let written = fs::create_dir_all(path.parent().unwrap_or(book))
            .and_then(|()| fs::write(&path, content));
        written.with_context(|| format!("write {}", path.display()))
    };
    let read =
        |path: &Path| fs::read(root.join(path)).with_context(|| format!("read {}", path.display()));
    let source = Path::new("src");
    for (page, _) in tree.with_extension("md") {
        for path in house::linked_paths(tree, page).chain([page.to_owned()]) {
            if root.join(&path).is_file() {
                write(&source.join(&path), &read(&path)?)?;
            } else {
                write(
                    &source.join(&path).join("index.html"),
                    folder_index(tree, &path).as_bytes(),
                )?;
            }
        }
    }
    // mdBook reads the table of contents from the root of its sources.
    let summary = tree.text(Path::new(SUMMARY)).with_context(|| format!("read {SUMMARY}"))?;
    let summary = summary.replace("](", "](docs/").replace("](docs/../", "](")
        + &format!("\n[All pages]({SUMMARY})\n");
    write(&source.join("SUMMARY.md"), summary.as_bytes())?;
    write(Path::new("book.toml"), &read(Path::new(CONFIGURATION))?)?;
    write(Path::new("book.css"), &read(Path::new("docs/book.css"))?)
}

fn folder_index(tree: &Tree, folder: &Path) -> String {
    if tree.has(&folder.join("README.md")) {
        return "<!doctype html>\n<meta http-equiv=refresh content=\"0; url=README.html\">\n"
            .to_owned();
    }
    let files =
        tree.paths().filter(|path| path.starts_with(folder)).map(|path| path.display().to_string());
    let files = files.collect::<Vec<_>>().join("\n");
    format!(
        "<!doctype html>\n<title>{}</title>\n<p>Files in the repository:\n<pre>{files}</pre>\n",
        folder.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_missing_from_the_summary_is_reported() {
        let summary = "[Home](../README.md)\n- [A](a.md)\n";
        let tree = Tree::from_files(&[
            (SUMMARY, summary),
            ("README.md", ""),
            ("docs/a.md", ""),
            ("docs/b.md", ""),
        ]);
        let problems: Vec<String> = unlisted_pages(&tree).iter().map(Problem::to_string).collect();
        assert_eq!(problems, ["docs/SUMMARY.md: does not list docs/b.md"]);
    }
}
