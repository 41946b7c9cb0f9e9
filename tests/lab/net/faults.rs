//! Partitions and frame loss between hosts. This process, which runs the cloud, the caches and the
//! load, stays reachable.

use anyhow::{Context, Result};

use super::{Net, link_name, run};

/// `cuts` drops all frames between the interface pairs in the set. `losses` drops a share of the
/// rest.
const TABLE: &str = r"table bridge lab {
  set cut {
    type ifname . ifname
  }
  chain cuts {
    type filter hook forward priority 0
    iifname . oifname @cut drop
  }
  chain losses {
    type filter hook forward priority 1
  }
}
";

impl Net {
    /// Installs the nftables chains.
    pub(super) fn prepare_faults() -> Result<()> {
        nft(TABLE)
    }

    /// Drops all frames in one direction.
    pub(crate) fn cut_one_way(&self, from: u8, to: u8) -> Result<()> {
        self.cut_all(&[(from, to)])
    }

    /// Drops all frames between `host` and `others`.
    pub(crate) fn cut_off(&self, host: u8, others: &[u8]) -> Result<()> {
        let both = others.iter().flat_map(|other| [(host, *other), (*other, host)]);
        self.cut_all(&both.collect::<Vec<_>>())
    }

    /// Takes a host's link down, or brings it back up. Its peers get no connection resets.
    #[expect(clippy::unused_self, reason = "`self` proves that the bridge exists")]
    pub(crate) fn set_link_down(&self, host: u8, down: bool) -> Result<()> {
        run(&["ip", "link", "set", &link_name(host), if down { "down" } else { "up" }]).map(drop)
    }

    #[expect(clippy::unused_self, reason = "`self` proves that the bridge exists")]
    fn cut_all(&self, pairs: &[(u8, u8)]) -> Result<()> {
        let pairs = pairs.iter().filter(|(from, to)| from != to);
        let pairs: Vec<String> = pairs
            .map(|(from, to)| format!("\"{}\" . \"{}\"", link_name(*from), link_name(*to)))
            .collect();
        nft(&format!("add element bridge lab cut {{ {} }}", pairs.join(", ")))
    }

    /// Drops each frame between hosts with this probability.
    #[expect(clippy::unused_self, reason = "`self` proves that the bridge exists")]
    pub(crate) fn set_frame_loss(&self, percent: u8) -> Result<()> {
        nft(&format!("add rule bridge lab losses numgen random mod 100 < {percent} counter drop"))
    }

    /// How many frames were lost since [`Net::set_frame_loss`].
    #[expect(clippy::unused_self, reason = "`self` proves that the bridge exists")]
    pub(crate) fn lost_frames(&self) -> Result<u64> {
        let rules = run(&["nft", "list chain bridge lab losses"])?;
        let counted =
            rules.split_once("counter packets ").and_then(|(_, rest)| rest.split(' ').next());
        counted
            .with_context(|| format!("missing counter in {rules}"))?
            .parse()
            .context("parse the frame count")
    }

    /// Removes all partitions and frame loss.
    #[expect(clippy::unused_self, reason = "`self` proves that the bridge exists")]
    pub(crate) fn heal(&self) -> Result<()> {
        nft("flush set bridge lab cut\nflush chain bridge lab losses")
    }
}

fn nft(commands: &str) -> Result<()> {
    run(&["nft", commands]).map(drop)
}
