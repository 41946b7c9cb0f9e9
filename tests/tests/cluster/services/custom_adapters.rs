//! Balancers and inventories that are a user's programs.

mod balancer;
mod inventory;

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use anyhow::Result;

/// Replaces an executable script atomically. `sh` writes it, because another test's forked child
/// could inherit a write descriptor from this process, and running the script would then fail with
/// `ETXTBSY`.
async fn install(path: &Path, text: &str) -> Result<()> {
    let next = path.with_extension("next");
    let mut write = tokio::process::Command::new("sh");
    write
        .args(["-c", r#"printf '#!/bin/sh\ncd "${0%%/*}"\n%s\n' "$1" >"$0""#])
        .arg(&next)
        .arg(text);
    anyhow::ensure!(write.status().await?.success(), "write {}", next.display());
    fs::set_permissions(&next, fs::Permissions::from_mode(0o755))?;
    Ok(fs::rename(next, path)?)
}
