use std::fs;

use super::*;

fn read_text(text: &str) -> Vec<(String, String)> {
    parse(text).unwrap_or_else(|error| panic!("{error:?} in {text:?}"))
}

fn parse_value(text: &str) -> String {
    let [(name, value)] = &read_text(text)[..] else { panic!("{text:?} is not one variable") };
    assert_eq!(name, "A");
    value.clone()
}

#[test]
fn values_are_read_as_systemd_documents_them() {
    for (text, value) in [
        ("A=", ""),
        ("A=1", "1"),
        (" A = 1 2 \t\r\n", "1 2"),
        ("A=1=2 # 3", "1=2 # 3"),
        ("A=it's \"so\"", "it's \"so\""),
        (r"A=\\ \a \ ", r"\ a  "),
        ("A=1 \\\n2", "1 2"),
        ("A='a \\ \"b\"\n# c'  \n", "a \\ \"b\"\n# c"),
        ("A=\"\\\" \\\\ \\` \\$ \\n \\\nb\"", "\" \\ ` $ \\n b"),
        ("A=''", ""),
        ("A=\\", ""),
        ("A=é", "é"),
    ] {
        assert_eq!(parse_value(text), value, "{text:?}");
    }
}

#[test]
fn comments_are_skipped_and_order_is_kept() {
    let pairs = read_text("# A=1\n\n ; B=2\nC=3\n\n\t#\nC=4\nD=5");
    let pairs: Vec<_> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
    assert_eq!(pairs, ["C=3", "C=4", "D=5"]);
}

#[test]
fn errors_name_the_line_but_not_the_value() {
    for (text, line, problem) in [
        ("A=1\n\nsecret\nB=2", 3, "has no `=`"),
        ("export A=secret", 1, "preceded by `export`"),
        ("1A=secret", 1, "must not start with a digit"),
        ("=secret", 1, "name before `=`"),
        ("# x\nA='secret\n\n", 2, "is not closed"),
        ("A=\"b\nc\" secret", 2, "after the closing quote"),
        ("A=\"b\"  # secret", 1, "comment after the closing quote; put it on its own line"),
        ("PORT=1", 1, "set by Deployinator itself; remove the line"),
        ("DEPLOYINATOR_HOST=x", 1, "set by Deployinator"),
        ("A=1\nB=secret\0", 2, "NUL byte"),
    ] {
        let (error_line, message) = parse(text).unwrap_err();
        assert_eq!(error_line, line, "{text:?}: {message}");
        assert!(message.contains(problem) && !message.contains("secret"), "{text:?}: {message}");
    }
}

#[test]
fn trailing_comments_are_found_in_unquoted_values() {
    let text = "# A=b # c\nB=1 # c\nC=#fff\nD='a # b\nsecret= # c'\nE= # c\nF=a \\# b\n";
    assert_eq!(trailing_comments(text), [(2, "B".to_owned()), (6, "E".to_owned())]);
    assert_eq!(trailing_comments("A=\"x\"  # note"), []);
}

#[test]
fn later_files_override_and_optional_may_be_missing() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, optional| EnvironmentFile { path: dir.path().join(name), optional };
    fs::write(dir.path().join("one"), "A=1\nB=1\n").unwrap();
    fs::write(dir.path().join("two"), "B=2\n").unwrap();
    let variables = read(&[file("one", false), file("none", true), file("two", true)]).unwrap();
    assert_eq!(variables, BTreeMap::from([("A".into(), "1".into()), ("B".into(), "2".into())]));
    let missing = read(&[file("none", false)]).unwrap_err();
    assert!(missing.to_string().ends_with("/none"), "{missing}");
    fs::write(dir.path().join("bad"), "B\n").unwrap();
    let bad = read(&[file("bad", true)]).unwrap_err().to_string();
    assert!(bad.contains("/bad, line 1: "), "{bad}");
    rustix::fs::mknodat(
        rustix::fs::CWD,
        dir.path().join("pipe"),
        rustix::fs::FileType::Fifo,
        rustix::fs::Mode::RUSR,
        0,
    )
    .unwrap();
    assert!(matches!(read(&[file("pipe", false)]), Err(EnvironmentError::Read { .. })));
}

#[test]
fn fuzzed_files_parse_or_fail_without_leaking() {
    let seed =
        b"# a\nA=secret1 \\\n more\r\nB='secret2\nb'\n; c\nC=\"secret3 \\\" \\$ \xc3\xbc\"\n";
    ports::fuzz::Fuzzer::run(5000, |fuzzer| {
        let Ok(text) = model::text::decode(&fuzzer.mutate(seed)) else { return };
        match parse(&text) {
            Ok(variables) => {
                assert!(
                    variables
                        .iter()
                        .all(|(name, value)| check_name(name).is_ok() && !value.contains('\0'))
                );
            }
            Err((line, problem)) => {
                assert!(
                    line <= text.split('\n').count() && !problem.contains("secret"),
                    "{problem}"
                );
            }
        }
    });
}

#[test]
fn bare_cr_ends_a_line_outside_quotes() {
    let expected = [("A", ""), ("B", "1"), ("C", "x\ry")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    assert_eq!(parse("# top\rA=\rB=1\rC='x\ry'\r").unwrap(), expected);
}
