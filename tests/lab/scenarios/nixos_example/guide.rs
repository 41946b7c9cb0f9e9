//! Reads the commands of the guide "NixOS on AWS".

use anyhow::{Context, Result, anyhow};

const GUIDE: &str = include_str!("../../../../docs/guide/nixos-on-aws.md");

/// The shell blocks between a heading and the next one. Their number must be `N`, so that the
/// scenario cannot miss a new block.
pub(super) fn blocks<const N: usize>(heading: &str) -> Result<[&'static str; N]> {
    let (_, rest) = GUIDE
        .split_once(&format!("# {heading}\n"))
        .with_context(|| format!("the guide has no heading {heading:?}"))?;
    let section = rest.split("\n##").next().unwrap_or_default();
    let blocks: Vec<&str> = section.split("```").filter_map(|it| it.strip_prefix("sh\n")).collect();
    blocks.try_into().map_err(|found| anyhow!("expected {N} blocks in {heading:?}: {found:?}"))
}
