//! Finds ignored settings that look like misspelled Deployinator settings. They cause only
//! warnings, because the file may be meant for another tool.

use std::{
    collections::BTreeSet,
    fs,
    io::Read as _,
    path::{Path, PathBuf},
};

use config::Application;
use toml::{Table, Value};

use crate::{FILE, file::read_file, image_warnings, tables::document};

/// Our tables, each with other names that people use for it.
const TABLES: [(&str, &[&str]); 2] =
    [("schema", &[]), ("environment", &["env", "envs", "vars", "variables"])];
const SCHEMA_KEYS: [&str; 2] = ["generation", "tolerates"];
const MAX_TYPOS: usize = 2;
/// The variable with the release's root. If one manifest line mentions both this variable and a
/// folder, the program is assumed to locate that folder through the variable, and gets no warning
/// about it.
const ROOT_VARIABLE: &str = "DEPLOYINATOR_ROOT";
/// How much of a program is searched for its store path. Even a compiled Nix wrapper is smaller
/// than this.
const MAX_WRAPPER_BYTES: u64 = 256 << 10;

/// Describes each ignored file, table or key of the release in `root` that was probably meant to
/// have an effect. `cluster` is the name of the cluster that gets the release, if known. An invalid
/// manifest has no such mistakes.
#[must_use]
pub fn likely_mistakes(
    root: &Path,
    nix_store: Option<&Path>,
    cluster: Option<&str>,
) -> Vec<String> {
    let warnings = match read_file(root, FILE, nix_store) {
        Ok(Some(bytes)) => {
            let warnings = document(&bytes).map(|(document, _)| in_document(&document, cluster));
            let wrapped = nix_store.map(|_| wrapped_programs(root, &bytes));
            [
                warnings.unwrap_or_default(),
                unexpanded_ports(&bytes),
                linked_assets(root, &bytes),
                database_files(&bytes),
                wrapped.unwrap_or_default(),
            ]
            .concat()
        }
        Ok(None) => misnamed_files(root),
        Err(_) => Vec::new(),
    };
    let image_mistakes =
        ociimage::is_release(root).then(|| image_warnings::likely_mistakes(root)).flatten();
    [warnings, image_mistakes.unwrap_or_default()].concat()
}

fn misnamed_files(root: &Path) -> Vec<String> {
    let names = fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let is_similar = |name: &String| {
        resembles(name, FILE)
            || ["deployinator.yaml", "deployinator.json"].iter().any(|it| resembles(name, it))
    };
    let names = names.filter_map(|name| name.into_string().ok()).filter(is_similar);
    names.map(|name| format!("{name} is ignored; a release's settings go in {FILE}")).collect()
}

pub(crate) fn in_document(document: &Table, cluster: Option<&str>) -> Vec<String> {
    let mut warnings = Vec::new();
    // A file that defines services is refused for any unknown key.
    if Application::is_defined_in(document) {
        let is_service = |name: &&String| {
            document.get("service").and_then(|all| all.get(name.as_str())).is_some()
                && Some(name.as_str()) != cluster
        };
        let tables = document.get("environment").and_then(Value::as_table).into_iter().flatten();
        let names =
            tables.filter(|(_, value)| value.is_table()).map(|(name, _)| name).filter(is_service);
        warnings.extend(names.map(|name| {
            format!("[environment.{name}] is for a cluster of that name; for the service, use [service.{name}.environment]")
        }));
    } else {
        warnings.extend(ignored_services(document));
        search(document, "", &mut warnings);
    }
    if let Some((environment, cluster)) =
        document.get("environment").and_then(Value::as_table).zip(cluster)
        && !environment.contains_key(cluster)
    {
        let similar = environment
            .iter()
            .filter(|(name, value)| value.is_table() && is_typo_of(name, cluster));
        warnings.extend(similar.map(|(name, _)| {
            format!("[environment.{name}] is ignored, because this cluster's name is \"{cluster}\"")
        }));
    }
    warnings.into_iter().map(|mistake| format!("{FILE}: {mistake}")).collect()
}

fn ignored_services(document: &Table) -> Vec<String> {
    let has_tables = |value: &Value| {
        let inner = value.as_table().map(|table| table.values().any(Value::is_table));
        inner.or(value.as_array().map(|items| items.iter().any(Value::is_table))).unwrap_or(false)
    };
    let is_ignored = |(key, value): &(&String, &Value)| {
        ((resembles(key, "service") || ["job", "jobs"].contains(&key.as_str()))
            && has_tables(value))
            || (["migrate", "contract"].contains(&key.as_str()) && value.is_array())
            || (*key == "name" && document.get("version") == Some(&Value::Integer(1)))
    };
    let advice = how_to_define_services(document);
    document
        .iter()
        .filter(is_ignored)
        .map(|(key, _)| format!("{key} is ignored; {advice}"))
        .collect()
}

fn how_to_define_services(document: &Table) -> &'static str {
    match document.get("version") {
        Some(Value::Integer(1)) => "to define services, name each table [service.NAME]",
        Some(Value::String(_)) => "to define services, write version = 1, without quotes",
        _ => {
            "to define services, begin the file with version = 1, and name each table [service.NAME]"
        }
    }
}

/// The refusal of a release whose valid manifest defines no services, and that has no `bin/serve`.
#[must_use]
pub fn without_services(root: &Path) -> String {
    let bytes = read_file(root, FILE, None).ok().flatten().unwrap_or_default();
    let (document, _) = document(&bytes).unwrap_or_default();
    let state = if document.is_empty() { "is empty" } else { "defines no services" };
    format!(
        "{FILE} {state}, and the release has no bin/serve; {}",
        how_to_define_services(&document)
    )
}

fn unexpanded_ports(bytes: &[u8]) -> Vec<String> {
    let manifest = crate::parse(bytes).unwrap_or_default();
    let Ok(Some(application)) = manifest.application() else { return Vec::new() };
    let mut warnings = Vec::new();
    for (service, definition) in application.record.services.iter().zip(&application.services) {
        let name = &service.name;
        let argv = definition.command.as_deref().unwrap_or_default();
        if !argv.iter().any(|arg| arg == "-c")
            && argv.iter().any(|arg| arg.replace('{', "").contains("$PORT"))
        {
            warnings.push(format!("{FILE}: no shell expands $PORT in service.{name}.command; use [\"sh\", \"-c\", \"exec PROGRAM $PORT\"]"));
        }
    }
    warnings
}

/// Finds links at the top of an `assets` folder, such as `symlinkJoin` and `collectstatic --link`
/// create.
fn linked_assets(root: &Path, bytes: &[u8]) -> Vec<String> {
    let manifest = crate::parse(bytes).unwrap_or_default();
    let Ok(Some(application)) = manifest.application() else { return Vec::new() };
    let warning = |folder: &PathBuf| {
        let link = fs::read_dir(root.join(folder))
            .ok()?
            .flatten()
            .find(|entry| entry.path().is_symlink())?;
        Some(format!(
            "the asset {:?} is a link, so other releases will not offer it; copy it into the folder",
            folder.join(link.file_name())
        ))
    };
    let folders = application.services.iter().filter_map(|service| service.assets.as_ref());
    folders.filter(|folder| folder.is_relative()).filter_map(warning).collect()
}

/// Whether the path has one of the usual extensions of an SQLite database.
#[must_use]
pub fn is_database_file(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "db" || it == "sqlite" || it == "sqlite3")
}

/// Finds data files that are listed as persistent folders.
fn database_files(bytes: &[u8]) -> Vec<String> {
    let manifest = crate::parse(bytes).unwrap_or_default();
    let Ok(Some(application)) = manifest.application() else { return Vec::new() };
    let is_database =
        |path: &&PathBuf| is_database_file(path) || path.extension().is_some_and(|it| it == "json");
    let paths = application.services.iter().flat_map(|service| &service.persistent);
    let warning = |path: &PathBuf| {
        format!(
            "persistent makes {path:?} a folder, which the program cannot open as a file. Keep the file in a folder such as storage, and list that"
        )
    };
    BTreeSet::from_iter(paths.filter(is_database)).into_iter().map(warning).collect()
}

/// Finds programs that hard-code the store path `root`, as Nix's `wrapProgram` wrappers do. Such a
/// program bypasses the release's mirror, and so does not see the writable folders or shared
/// assets.
fn wrapped_programs(root: &Path, bytes: &[u8]) -> Vec<String> {
    let manifest = crate::parse(bytes).unwrap_or_default();
    let Ok(Some(application)) = manifest.application() else { return Vec::new() };
    let file = String::from_utf8_lossy(bytes);
    let mentions: String = file.lines().filter(|line| line.contains(ROOT_VARIABLE)).collect();
    let mut warnings = Vec::new();
    for (service, definition) in application.record.services.iter().zip(&application.services) {
        let program =
            definition.command.iter().flatten().next().map_or("bin/serve", String::as_str);
        let mut start = Vec::new();
        // `push` reports a missing program elsewhere.
        let _ = fs::File::open(root.join(program))
            .and_then(|it| it.take(MAX_WRAPPER_BYTES).read_to_end(&mut start));
        let text = String::from_utf8_lossy(&start);
        if !text.contains(&*root.to_string_lossy()) || text.contains(ROOT_VARIABLE) {
            continue;
        }
        let is_unmentioned = |folder: &PathBuf| !mentions.contains(&*folder.to_string_lossy());
        if definition.assets.as_ref().is_some_and(is_unmentioned) {
            warnings.push(format!(
                "{program} names its own store path, so {} may not see the assets of other releases. Let it find the folder \
                 below ${ROOT_VARIABLE}; if it does, name that variable and the folder in one comment line in {FILE}",
                service.name
            ));
        }
        if definition.writable.iter().chain(&definition.persistent).any(is_unmentioned) {
            warnings.push(format!(
                "{program} names its own store path, so {} may write into the Nix store instead of its writable and persistent \
                 folders. Let it find them below ${ROOT_VARIABLE}; if it does, name that variable and the folders in one comment line in {FILE}",
                service.name
            ));
        }
    }
    warnings
}

/// Searches `table` for misspelled or misplaced keys. The recursion is bounded, because `document`
/// limits the depth.
fn search(table: &Table, prefix: &str, warnings: &mut Vec<String>) {
    for (key, value) in table {
        let path = format!("{prefix}{key}");
        let intended = TABLES.iter().find(|(name, others)| {
            resembles(key, name) || others.iter().any(|other| key.eq_ignore_ascii_case(other))
        });
        let inner = value.as_table().or_else(|| value.as_array()?.first()?.as_table());
        match (intended, inner) {
            (Some((name, _)), Some(_)) if path == *name => (),
            (Some((name, _)), Some(_)) => {
                warnings.push(format!(
                    "[{path}] is ignored; did you mean [{name}]?{}",
                    consequence(name)
                ));
            }
            (Some((name, _)), None) if prefix.is_empty() => {
                warnings.push(format!(
                    "{path} is ignored; did you mean the table [{name}]?{}",
                    consequence(name)
                ));
            }
            (_, Some(inner)) => search(inner, &format!("{path}."), warnings),
            (_, None)
                if SCHEMA_KEYS
                    .iter()
                    .any(|name| key == name || (value.is_integer() && resembles(key, name))) =>
            {
                warnings.push(format!(
                    "{path} is ignored, because it is not under [schema].{}",
                    consequence("schema")
                ));
            }
            (_, None) => (),
        }
    }
}

fn consequence(table: &str) -> &'static str {
    if table == "schema" { " Without it, old code can start on a migrated database" } else { "" }
}

fn resembles(typed: &str, name: &str) -> bool {
    strsim::osa_distance(&typed.to_lowercase(), name) <= MAX_TYPOS
}

/// Stricter than [`resembles`], because one manifest may serve similarly named clusters, such as
/// `prod-1` and `prod-2`.
fn is_typo_of(typed: &str, cluster: &str) -> bool {
    let simplified = |name: &str| name.to_lowercase().replace(['-', '_', '.'], "");
    let typed = simplified(typed);
    let cluster = simplified(cluster);
    let is_abbreviation =
        matches!((&*typed, &*cluster), ("prod", "production") | ("production", "prod"));
    let is_one_edit_away = cluster.len() >= 6
        && !format!("{typed}{cluster}").contains(|letter: char| letter.is_ascii_digit())
        && strsim::osa_distance(&typed, &cluster) == 1;
    typed == cluster || is_abbreviation || is_one_edit_away
}
