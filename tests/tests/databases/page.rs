//! Reads the code blocks of a documentation page.

use anyhow::{Context, Result, ensure};

pub(crate) const GUIDE: Page = Page(include_str!("../../../docs/guide/migrations.md"));

#[derive(Clone, Copy)]
pub(crate) struct Page(pub(crate) &'static str);

pub(crate) struct Block {
    /// The file that the block shows, from its leading `# PATH` comment. `None` for a block of
    /// shell commands.
    pub(crate) file: Option<&'static str>,
    pub(crate) text: &'static str,
}

impl Page {
    pub(crate) fn section(self, heading: &str) -> Result<Vec<Block>> {
        let section = self.0.split("\n## ").find(|section| section.lines().next() == Some(heading));
        let blocks: Vec<_> = blocks(section.unwrap_or_default()).collect();
        ensure!(!blocks.is_empty(), "the page has no code under {heading:?}");
        Ok(blocks)
    }

    pub(crate) fn file(self, path: &str) -> Result<&'static str> {
        let block = blocks(self.0).find(|block| block.file == Some(path));
        Ok(block.with_context(|| format!("the page has no {path}"))?.text)
    }
}

fn blocks(markdown: &'static str) -> impl Iterator<Item = Block> {
    markdown.split("```").skip(1).step_by(2).filter_map(|fenced| {
        let (_language, text) = fenced.split_once('\n')?;
        let file = text.lines().find(|line| !line.starts_with("#!"))?.strip_prefix("# ");
        Some(Block { file, text })
    })
}
