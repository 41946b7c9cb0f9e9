//! Reads examples from the documentation, so that tests run what readers copy.

use anyhow::{Context, Result};

/// The code blocks under a second-level heading.
#[must_use]
pub fn code_blocks<'a>(page: &'a str, heading: &str) -> Vec<&'a str> {
    let section = page.split("\n## ").find(|section| section.lines().next() == Some(heading));
    let fenced = section.unwrap_or_default().split("```").skip(1).step_by(2);
    fenced.filter_map(|block| Some(block.split_once('\n')?.1)).collect()
}

/// The first code block under a second-level heading.
pub fn code_block<'a>(page: &'a str, heading: &str) -> Result<&'a str> {
    code_blocks(page, heading)
        .first()
        .copied()
        .with_context(|| format!("the page has no code under {heading:?}"))
}
