//! Checks that links within the repository point to existing files and headings.

use std::path::{Component, Path, PathBuf};

use super::{
    markdown::{self, Link},
    tree::Tree,
};
use crate::verify::Problem;

pub(super) fn check(tree: &Tree) -> Vec<Problem> {
    let pages = tree.with_extension("md");
    let problems = pages.flat_map(|(page, text)| {
        let links = markdown::links(text).into_iter();
        links.filter_map(|link| check_link(tree, page, text, &link))
    });
    problems.collect()
}

/// Returns the files and folders of the repository that a page links to.
pub(crate) fn linked_paths<'a>(
    tree: &'a Tree,
    page: &'a Path,
) -> impl Iterator<Item = PathBuf> + 'a {
    let links = markdown::links(tree.text(page).unwrap_or_default()).into_iter();
    let paths =
        links.filter_map(|link| link.to.split('#').next()).filter(|path| !is_external(path));
    paths.filter_map(|path| resolve(page, path)).filter(|path| tree.has(path))
}

fn check_link(tree: &Tree, page: &Path, text: &str, link: &Link<'_>) -> Option<Problem> {
    let problem =
        |reason: &str| Some(Problem::at(page, link.line, format!("link to {}: {reason}", link.to)));
    let (path, anchor) = link.to.split_once('#').unwrap_or((link.to, ""));
    if is_external(path) {
        return None;
    }
    let Some(target) = resolve(page, path) else {
        return problem("points outside the repository");
    };
    if !tree.has(&target) {
        return problem("there is no such file");
    }
    let target_text = if path.is_empty() { Some(text) } else { tree.text(&target) };
    let is_page = path.is_empty() || target.extension().is_some_and(|extension| extension == "md");
    if !anchor.is_empty()
        && is_page
        && !target_text.is_some_and(|text| markdown::anchors(text).contains(anchor))
    {
        return problem("there is no such heading");
    }
    None
}

/// Whether a link has a URL scheme, such as `https:` or `mailto:`.
fn is_external(path: &str) -> bool {
    path.split_once(':')
        .is_some_and(|(scheme, _)| scheme.bytes().all(|b| b.is_ascii_alphanumeric()))
}

/// Resolves a link on `page` relative to the repository root. Returns `None` if it points outside.
fn resolve(page: &Path, link: &str) -> Option<PathBuf> {
    if link.is_empty() {
        return Some(page.to_owned());
    }
    let mut path = page.parent()?.to_owned();
    for part in Path::new(link).components() {
        match part {
            Component::Normal(name) => path.push(name),
            Component::CurDir => (),
            Component::ParentDir => {
                if !path.pop() {
                    return None;
                }
            }
            Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    Some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem_for(link: &str) -> Option<String> {
        let page = format!("# Top\n[x]({link})\n");
        let files = [
            ("README.md", "# Read me\n"),
            ("docs/a.md", page.as_str()),
            ("docs/guide/logs.md", ""),
            ("LICENSE", ""),
        ];
        let problems = check(&Tree::from_files(&files));
        assert!(problems.len() <= 1, "{problems:?}");
        problems.first().map(Problem::to_string)
    }

    #[test]
    fn valid_links_pass() {
        for link in [
            "../README.md",
            "../README.md#read-me",
            "guide/",
            "guide/logs.md",
            "./a.md#top",
            "#top",
            "../LICENSE",
            "../",
            "https://example.org/none#x",
            "mailto:a@example.org",
        ] {
            assert_eq!(problem_for(link), None, "{link}");
        }
    }

    #[test]
    fn broken_links_are_reported_with_line() {
        for (link, problem) in [
            ("b.md", "there is no such file"),
            ("README.md", "there is no such file"),
            ("../README.md#write-me", "there is no such heading"),
            ("#bottom", "there is no such heading"),
            ("../../a.md", "points outside the repository"),
            ("/etc/a.md", "points outside the repository"),
        ] {
            assert_eq!(problem_for(link), Some(format!("docs/a.md:2: link to {link}: {problem}")));
        }
    }
}
