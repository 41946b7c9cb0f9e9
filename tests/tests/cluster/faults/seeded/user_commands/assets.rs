//! The static assets that the releases of `web` share.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};

use super::{User, files::files_below, web_pids};

/// The values of the key `assets`. `dist` is a user's mistake: it also has the server's code.
pub(super) const KEYS: [Option<&str>; 5] =
    [None, Some("dist"), Some(PUBLIC), Some(PUBLIC), Some(PUBLIC)];
const PUBLIC: &str = "dist/client";

/// A release's asset and its server code. Both contain the release's name.
fn paths(root: &Path, release: &str) -> [PathBuf; 2] {
    [root.join(format!("{PUBLIC}/{release}.css")), root.join(format!("dist/{release}.js"))]
}

pub(super) fn write(source: &Path, release: &str) -> Result<()> {
    fs::create_dir_all(source.join(PUBLIC))?;
    for path in paths(source, release) {
        fs::write(path, release)?;
    }
    Ok(())
}

impl User {
    pub(super) fn check_assets(&mut self, host: usize, root: &Path) -> Result<()> {
        let mut expected = vec![&self.release.name];
        if let Some(previous) = &self.previous
            && previous.hosts.contains(&host)
            && previous.assets.is_some()
            && previous.assets == self.release.assets
        {
            expected.push(&previous.name);
        }
        for release in expected {
            let [path, _] = paths(root, release);
            ensure!(
                fs::read_to_string(&path).is_ok_and(|text| text == *release),
                "the asset {} is lost",
                path.display()
            );
        }

        let files = files_below(&root.join("dist"));
        for file in &files {
            let release = fs::read_to_string(file)?;
            ensure!(
                paths(root, &release).contains(file),
                "{} had another path in its release",
                file.display()
            );
            ensure!(
                !self.release.quarantined.contains(&release),
                "{} is public despite a quarantine",
                file.display()
            );
        }

        for pid in web_pids(&self.fixture.fleet.agents[host]) {
            let before =
                self.offered.insert((pid, root.to_owned()), files.clone()).unwrap_or_default();
            let lost: Vec<_> = before.difference(&files).collect();
            ensure!(lost.is_empty(), "a running process has lost {lost:?}");
        }
        Ok(())
    }
}
