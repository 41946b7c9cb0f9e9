//! The static assets that the releases of `web` share.

use std::{fs, path::Path};

use anyhow::{Result, ensure};

use super::User;

/// The values of the key `assets`. `dist` is a user's mistake: it also has the server's code.
pub(super) const KEYS: [Option<&str>; 5] =
    [None, Some("dist"), Some(PUBLIC), Some(PUBLIC), Some(PUBLIC)];
const PUBLIC: &str = "dist/client";

pub(super) fn write(source: &Path, release: &str) -> Result<()> {
    fs::create_dir_all(source.join(PUBLIC))?;
    fs::write(source.join(format!("{PUBLIC}/{release}.css")), release)?;
    fs::write(source.join(format!("dist/{release}.js")), release)?;
    Ok(())
}

impl User {
    pub(super) fn check_assets(&self, host: usize, root: &Path) -> Result<()> {
        let mut expected = vec![&self.release.name];
        if let Some(previous) = &self.previous
            && previous.hosts.contains(&host)
            && previous.assets.is_some()
            && previous.assets == self.release.assets
        {
            expected.push(&previous.name);
        }
        for release in expected {
            let path = root.join(format!("{PUBLIC}/{release}.css"));
            ensure!(
                fs::read_to_string(&path).is_ok_and(|text| text == *release),
                "the asset {} is lost",
                path.display()
            );
        }
        Ok(())
    }
}
