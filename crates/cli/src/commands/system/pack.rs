//! `system pack`: adds an index of NixOS systems to the local Nix store. Does not contact an agent.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use model::HostId;
use nixstore::{Index, Member, Options, Store};
use ports::{ReleaseStore as _, fault::Chain, store::Target};

use crate::{
    commands::shared::{scratch::Scratch, source},
    failure::Failure,
};

const BUILD_ADVICE: &str =
    "build each NixOS system on this machine, and name its store path or result link";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The system for the hosts with this system.name, such as web=./result.
    #[arg(value_name = "NAME=PATH", required = true, value_parser = parse_member)]
    systems: Vec<(String, PathBuf)>,
}

fn parse_member(text: &str) -> Result<(String, PathBuf), String> {
    let parts = text.split_once('=').filter(|(_, path)| !path.is_empty());
    let (name, path) = parts.ok_or("must be NAME=PATH, such as web=./result")?;
    name.parse::<HostId>().map_err(|error| error.to_string())?;
    Ok((name.to_owned(), path.into()))
}

/// Returns the store path of the index.
pub(crate) async fn pack(args: &Args) -> Result<String, Failure> {
    let paths = store_paths(args)?;
    let store_dir = paths
        .values()
        .find_map(|path| path.parent())
        .unwrap_or(Path::new(nixstore::DEFAULT_STORE_DIR));
    let scratch = Scratch::new().map_err(|error| failed(&error))?;
    let options = Options {
        store_dir: store_dir.into(),
        target: Target::System,
        ..Options::in_folder(scratch.path())
    };
    let store = Store::open(options).map_err(|fault| failed(&fault))?;
    let mut index = Index::default();
    for (name, path) in &paths {
        let release = store.resolve(&path.to_string_lossy()).await;
        let release = release.map_err(|error| rejected(name, &Chain(&error).to_string()))?;
        if Index::is_index(&release.id) {
            return Err(rejected(name, "an index cannot contain another index"));
        }
        let hashes = store.hashes(&release.id).await.map_err(|fault| failed(&fault))?;
        let member = Member { path: release.source, digest: dirstore::digest(hashes.as_bytes()) };
        index.systems.insert(name.clone(), member);
    }
    store.add_index(&index).await.map_err(|fault| failed(&fault))
}

fn store_paths(args: &Args) -> Result<BTreeMap<String, PathBuf>, Failure> {
    let mut paths = BTreeMap::new();
    for (name, argument) in &args.systems {
        let path = source::absolute(argument)
            .map_err(|why| rejected(name, &format!("{}: {why}", argument.display())))?;
        if !source::is_store_path(&path) || !path.exists() {
            return Err(rejected(
                name,
                &format!("{} is not a path in this machine's Nix store", path.display()),
            ));
        }
        if paths.insert(name.clone(), path).is_some() {
            let text = format!("system pack: {name} is named twice");
            return Err(Failure::usage(text, "give each name one system"));
        }
    }
    Ok(paths)
}

fn rejected(name: &str, why: &str) -> Failure {
    Failure::rejected(format!("system pack: {name}: {why}"), BUILD_ADVICE)
}

fn failed(error: &(dyn std::error::Error + 'static)) -> Failure {
    let next = "check that Nix works for your user, and that TMPDIR is writable";
    Failure::failed(format!("system pack: {}", Chain(error)), next)
}
