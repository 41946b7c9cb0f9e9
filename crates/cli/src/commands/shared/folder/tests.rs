use tempfile::TempDir;

use super::*;

const PEM_KEY: &str = "-----BEGIN OPENSSH PRIVATE KEY-----\n";

fn folder(files: &[(&str, &str)]) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    for (path, content) in files {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    root
}

fn open(root: &TempDir, patterns: &[&str]) -> Folder {
    Folder::open(root.path(), &patterns.iter().map(ToString::to_string).collect::<Vec<_>>())
        .unwrap()
}

fn files(folder: &Folder) -> String {
    let files = folder.entries.iter().filter(|(_, metadata)| metadata.is_file());
    files.map(|(path, _)| path.to_str().unwrap()).collect::<Vec<_>>().join(" ")
}

#[test]
fn only_deployinatorignore_and_options_exclude_files() {
    let names = [".env", "a.log", "keep.log", "log/x", "src/log", "src/tmp/x", "tmp/x"];
    let mut all = names.map(|name| (name, "")).to_vec();
    all.extend([(".gitignore", "*"), (".ignore", "*"), (".deployinator-scratch-a1/x", "")]);
    let root = folder(&all);
    let whole = open(&root, &[]);
    assert_eq!(
        files(&whole),
        ".env .gitignore .ignore a.log keep.log log/x src/log src/tmp/x tmp/x"
    );
    assert!(!whole.has_rules());

    fs::write(
        root.path().join(IGNORE_FILE),
        "\u{feff}.*\r\n# logs\r\n*.log\r\n!keep.log\r\nlog/\r\n",
    )
    .unwrap();
    let partial = open(&root, &["./tmp", "!.env"]);
    assert_eq!(files(&partial), ".env keep.log src/log src/tmp/x");
    assert!(partial.has_rules());
}

#[test]
fn an_unusable_ignore_file_is_an_error() {
    let root = folder(&[(IGNORE_FILE, ".env\n[z-a]")]);
    let error = || Folder::open(root.path(), &[]).err().unwrap().text;
    assert!(error().contains("line 2"), "{}", error());
    fs::write(root.path().join(IGNORE_FILE), "# secrets\rconf/key # secret").unwrap();
    assert!(error().contains("line 2: a comment"), "{}", error());
    fs::remove_file(root.path().join(IGNORE_FILE)).unwrap();
    std::os::unix::fs::symlink("missing", root.path().join(IGNORE_FILE)).unwrap();
    assert!(error().contains("No such file"), "{}", error());
}

#[test]
fn credentials_warn_unless_a_pattern_lists_them() {
    let root = folder(&[
        (".env", ""),
        (".env.example", ""),
        (".git/config", PEM_KEY),
        ("api/.env.production", ""),
        ("ca.pem", "-----BEGIN CERTIFICATE-----"),
        ("config/master.key", "0123"),
        ("deploy_key", PEM_KEY),
        ("node_modules/tls/test.pem", PEM_KEY),
    ]);
    let warning = open(&root, &[]).secrets().unwrap();
    assert!(
        warning.contains(": .env, .git, api/.env.production, config/master.key, deploy_key. To"),
        "{warning}"
    );
    assert_eq!(
        open(&root, &[".git", ".env*", "!config/master.key", "/deploy_key"]).secrets(),
        None
    );
}

#[test]
fn excluding_a_migration_or_the_manifest_is_reported() {
    let root = folder(&[("bin/migrate", ""), (manifest::FILE, "")]);
    assert_eq!(open(&root, &[]).warnings(None), [""; 0]);
    assert!(
        open(&root, &["*.toml", "bin"]).warnings(None)[0]
            .contains("bin/migrate, deployinator.toml")
    );
}

#[test]
fn files_that_appear_or_change_are_reported() {
    let root = folder(&[("assets/a.js", ""), ("index.html", ""), ("log/x", "")]);
    let folder = open(&root, &["log"]);
    fs::write(root.path().join("log/y"), "").unwrap();
    assert_eq!(folder.changes(), None);
    for name in ["assets/b.js", "index.html"] {
        fs::write(root.path().join(name), "new").unwrap();
    }
    assert!(folder.changes().unwrap().contains(": assets/b.js, index.html. If"));
}

#[test]
fn ineffective_patterns_are_reported() {
    let root = folder(&[
        ("conf/.deployinatorignore", ".env"),
        ("conf/.env", ""),
        ("a", ""),
        ("{a,b}", ""),
    ]);
    let path = root.path().canonicalize().unwrap();
    let refusal = Folder::open(&path, &[format!("{}/conf/.env", path.display())]).err().unwrap();
    assert_eq!(refusal.next.as_deref(), Some("use --exclude /conf/.env"));
    let folder = open(&root, &["{a,b}", "!/conf/**"]);
    assert_eq!(files(&folder), "a conf/.deployinatorignore conf/.env");
    let warnings = folder.warnings(None);
    assert!(
        warnings[0].contains("conf/.deployinatorignore") && warnings[1].contains("conf/.env"),
        "{warnings:?}"
    );
}

#[test]
fn ignore_file_has_a_size_limit_and_odd_spaces_are_named() {
    let root = folder(&[(IGNORE_FILE, "# a\u{a0}b\n\u{200b}dump.sql")]);
    assert!(open(&root, &[]).warnings(None)[0].contains("line 2: column 1 has an invisible"));

    File::create(root.path().join(IGNORE_FILE)).unwrap().set_len(3 << 30).unwrap();
    assert!(Folder::open(root.path(), &[]).err().unwrap().text.contains("larger than the limit"));
}

#[test]
fn attachments_of_a_fleet_file_count_as_credentials() {
    let fleet = "version = 1\nfleet = 'prod'\nservice.web.site.directives = 'web.caddy'";
    let root = folder(&[("deploy/prod.toml", fleet), ("deploy/web.caddy", "")]);
    assert_eq!(open(&root, &[]).credentials().collect::<Vec<_>>(), ["deploy/web.caddy"]);
}
