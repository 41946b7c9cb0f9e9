use std::{fs, os::unix::fs::symlink};

use super::*;

#[test]
fn all_tables_are_read_with_a_bom_and_crlf() {
    let text = "\u{feff}[schema]\ngeneration = 1\ntolerates = 0\n[environment]\nA = 'a'\nB = \"\"\"1\n2\"\"\"\n[environment.prod]\nA = 'p'\n";
    let manifest = parse(text.replace('\n', "\r\n").as_bytes()).unwrap();
    assert_eq!(manifest.schema, Some(Schema { generation: 1, tolerates: 0 }));
    let values = |cluster| manifest.environment(cluster, None).into_values().collect::<Vec<_>>();
    assert_eq!([values("prod"), values("test")], [["p", "1\n2"], ["a", "1\n2"]]);
}

#[test]
fn a_file_without_our_tables_is_ignored() {
    for text in ["", "environment = 'prod'", "[service.web.environment]\nPORT = 1"] {
        assert_eq!(parse(text.as_bytes()), Ok(Manifest::default()), "{text}");
    }
}

fn nested(parts: usize, tables: usize) -> String {
    let key = vec!["a"; parts].join(".");
    format!("{key}={}1{}", format!("{{{key}=").repeat(tables), "}".repeat(tables))
}

#[test]
fn the_deepest_accepted_file_fits_on_the_stack() {
    let headers: String =
        (1..=64).map(|parts| format!("[[{}]]\n", vec!["b"; parts].join("."))).collect();
    assert_eq!(parse((headers + &nested(64, 1)).as_bytes()), Ok(Manifest::default()));
}

#[test]
fn no_repeated_pattern_of_brackets_overflows_the_stack() {
    const PIECES: [&str; 7] = ["{", "}", "[", "]", "a=", ",", "a."];
    for number in 0..PIECES.len().pow(4) {
        let pattern: String =
            (0..4).map(|place| PIECES[number / PIECES.len().pow(place) % PIECES.len()]).collect();
        if pattern.starts_with(['{', '[']) {
            assert!(parse(format!("a={}", pattern.repeat(8000)).as_bytes()).is_err(), "{pattern}");
        }
    }
}

#[test]
fn errors_name_the_cause_and_quote_no_value() {
    for (text, cause) in [
        ("\nA = hunter2", "line 2 is not valid TOML"),
        ("[schema]\ngeneration = 1", "tolerates is missing"),
        ("[schema]\ngeneration = 0", "1 to 4294967295"),
        ("[schema]\ngeneration = 4294967297", "1 to 4294967295"),
        ("[schema]\ngeneration = 1\ntolerates = 2", "is above"),
        ("[schema]\ntolerate = 1", "unknown key \"tolerate\""),
        ("[[schema]]", "single brackets"),
        ("[environment]\nPORT = 'hunter2'", "set by Deployinator"),
        ("[environment.other]\nDEPLOYINATOR_X = ''", "set by Deployinator"),
        ("[environment]\n'A=B' = ''", "invalid name"),
        ("[environment]\nA = 1", "not a string"),
        ("[environment]\nA = \"\\u0000\"", "NUL"),
        ("[environment.a.b]", "is a table"),
        (&"#".repeat(MAX_BYTES + 1), "larger than"),
        (&format!("a = {}", "[".repeat(60_000)), "128 levels deep"),
        (&nested(81, 0), "toml: is not valid TOML"),
        (&nested(78, 78), "line 1: keys and values are nested more than 128 levels deep"),
    ] {
        let error = parse(text.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains("hunter2"), "{cause}: {error}");
    }
}

#[test]
fn a_link_may_leave_the_release_only_within_the_nix_store() {
    let store = tempfile::tempdir().unwrap();
    let root = store.path().join("release");
    fs::create_dir(&root).unwrap();
    assert_eq!(read(&root, None), Ok(Manifest::default()));
    symlink("../other", root.join(FILE)).unwrap();
    let broken = read(&root, None).unwrap_err();
    fs::write(store.path().join("other"), "[environment]\nA = 'a'").unwrap();
    assert_eq!(read(&root, None), Err(broken));
    assert_eq!(read(&root, Some(store.path())).unwrap().environment("", None)["A"], "a");
    fs::remove_file(root.join(FILE)).unwrap();
    fs::create_dir(root.join(FILE)).unwrap();
    assert_eq!(read(&root, None).unwrap_err().problem, "is not a regular file");
}

fn mistakes_in(text: &str) -> Vec<String> {
    mistakes::in_document(&tables::document(text.as_bytes()).unwrap().0, Some("staging"))
}

#[test]
fn misspelled_and_misplaced_settings_are_reported() {
    for (text, expected) in [
        ("[Schema]\ngeneration = 1", "[Schema] is ignored; did you mean [schema]?"),
        ("[shcemas]", "[shcemas] is ignored"),
        ("[[schemas]]", "[schemas] is ignored"),
        ("schema = 3", "schema is ignored; did you mean the table [schema]?"),
        ("generation = 1", "generation is ignored, because it is not under [schema]"),
        ("[database]\ntolerate = 1", "database.tolerate is ignored"),
        ("[deployinator.schema]", "[deployinator.schema] is ignored"),
        ("[env]\nA = 'hunter2'", "[env] is ignored; did you mean [environment]?"),
        ("[enviroment]", "did you mean [environment]?"),
        ("[app.web.environment]", "[app.web.environment] is ignored"),
        ("[service.web]", "begin the file with version = 1"),
        ("[environment.Staging]", "this cluster's name is \"staging\""),
        ("[environment.stagng]", "[environment.stagng] is ignored"),
    ] {
        let found = mistakes_in(text);
        assert!(
            matches!(&found[..], [one] if one.contains(expected) && !one.contains("hunter2")),
            "{found:?}"
        );
    }
}

#[test]
fn valid_and_unrelated_settings_are_not_reported() {
    for text in [
        "[schema]\ngeneration = 1\ntolerates = 0\n[environment]\nGENERATION = '1'\nSCHEMA = 'public'",
        "[environment.production]\n[environment.staging-2]",
        "[environment.staging]\n[environment.Staging]",
        "name = 'shop'\n[build]\nschema = 'db/schema.rb'\ngenerator = 'x'",
    ] {
        assert_eq!(mistakes_in(text), [""; 0], "{text}");
    }
}

#[test]
fn misnamed_manifest_is_reported() {
    for name in ["Deployinator.toml", ".deployinator.toml", "deploynator.toml", "deployinator.yml"]
    {
        let root = tempfile::tempdir().unwrap();
        for name in [name, ".deployinatorignore", "pyproject.toml"] {
            fs::write(root.path().join(name), "").unwrap();
        }
        let found = likely_mistakes(root.path(), None, None);
        assert!(matches!(&found[..], [one] if one.starts_with(name)), "{found:?}");
    }
}

#[test]
fn database_file_in_persistent_is_reported() {
    let root = tempfile::tempdir().unwrap();
    for (path, warnings) in [("db.sqlite3", 1), ("notes.json", 1), ("storage", 0)] {
        let text = format!("version = 1\n[service.web]\ncommand = ['a']\npersistent = ['{path}']");
        fs::write(root.path().join(FILE), text).unwrap();
        assert_eq!(likely_mistakes(root.path(), None, None).len(), warnings, "{path}");
    }
}

#[test]
fn store_path_wrapper_with_folders_is_reported() {
    let store = tempfile::tempdir().unwrap();
    let root = store.path().join("shop");
    fs::create_dir_all(root.join("bin")).unwrap();
    let wrapper = format!("#!/bin/sh\nexec {}/bin/.shop-wrapped\n", root.display());
    for (program, keys, is_mistake) in [
        (wrapper.as_str(), "persistent = ['uploads']", true),
        (&wrapper, "", false),
        (&wrapper, "writable = ['tmp'] # below DEPLOYINATOR_ROOT", false),
        (&wrapper, "writable = ['tmp'] # below DEPLOYINATOR_ROOT\npersistent = ['uploads']", true),
        ("#!/bin/sh\nexec ./shop\n", "persistent = ['uploads']", false),
    ] {
        fs::write(root.join("bin/shop"), program).unwrap();
        fs::write(
            root.join(FILE),
            format!("version = 1\n[service.web]\ncommand = ['bin/shop']\n{keys}"),
        )
        .unwrap();
        let found = likely_mistakes(&root, Some(store.path()), None);
        assert_eq!(
            found.iter().any(|it| it.contains("own store path")),
            is_mistake,
            "{keys}: {found:?}"
        );
    }
}

const JOB: &str = "[job.cleanup]\ncommand = ['bin/cleanup']\nschedule = '@daily'\n";

#[test]
fn job_needs_its_program_in_a_folder_or_store_path() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    fs::write(root.join(FILE), format!("version = 1\nservice.web.command = ['sh']\n{JOB}"))
        .unwrap();
    for store in [None, root.parent()] {
        let error = definition_of(root, store).unwrap_err();
        assert_eq!(error.problem, "line 3: job.cleanup: the release has no bin/cleanup");
    }
    fs::create_dir(root.join("bin")).unwrap();
    symlink("/bin/sh", root.join("bin/cleanup")).unwrap();
    assert_eq!(definition_of(root, root.parent()).unwrap().unwrap().jobs.len(), 1);
}

#[test]
fn job_without_a_service_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    fs::write(root.join(FILE), format!("version = 1\n{JOB}[environment.prod]")).unwrap();
    assert!(definition_of(root, None).unwrap().is_none());
    assert!(likely_mistakes(root, None, None)[0].contains("job is ignored"));

    fs::write(root.join(FILE), JOB).unwrap();
    assert!(likely_mistakes(root, None, None)[0].contains("job is ignored"));
}

#[test]
fn refusals_of_pasted_text_name_the_cause() {
    let large = format!("a =\u{a0}1\n{}", "[[b]]\n".repeat(100));
    for (text, cause) in [
        ("version =\u{a0}1", "no-break space"),
        (&large, "no-break space"),
        ("```toml\na = 1\n```", "code fence"),
    ] {
        let problem = parse(text.as_bytes()).unwrap_err().problem;
        assert!(problem.contains(cause), "{problem}");
    }
    assert!(parse(b"# a\r[schema]\rgeneration = 1\rtolerates = 0").unwrap().schema.is_some());

    let root = tempfile::tempdir().unwrap();
    for (text, cause) in [("", "is empty"), ("version = '1'\n[service.web]", "without quotes")] {
        fs::write(root.path().join(FILE), text).unwrap();
        assert!(without_services(root.path()).contains(cause), "{text}");
    }
}
