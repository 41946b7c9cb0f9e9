use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::*;

#[test]
fn whole_partial_and_rotated_values_are_masked() {
    let dir = tempfile::tempdir().unwrap();
    let files = [EnvironmentFile { path: dir.path().join("env"), optional: false }];
    let all = ServiceMasks::default();
    let masks = all.of(&"web".parse().unwrap());
    std::fs::write(&files[0].path, "OLD=rotated-away\n").unwrap();
    masks.add_files(&files);
    let text = "URL=pg://shop:pässword1@db/x\nKEY='first-line\nsecond-line'\nSHORT=1234567\nA=abcdefgh\nB=efghijkl\n";
    std::fs::write(&files[0].path, text).unwrap();
    let mask = masks.add_files(&files);
    assert_eq!(all.of(&"api".parse().unwrap()).known().apply("pg://shop:p", true), "pg://shop:p");
    for (text, is_truncated, masked) in [
        ("to pg://shop:pässword1@db/x: no", false, "to [secret]: no"),
        ("bad pässword1", false, "bad [secret]"),
        ("> second-line 1234567 rotated-away", false, "> [secret] 1234567 [secret]"),
        ("abcdefghijkl", false, "[secret]"),
        ("d-away and pg://shop:pä", true, "[secret] and [secret]"),
        ("d-away and pg://", false, "d-away and pg://"),
    ] {
        assert_eq!(mask.apply(text, is_truncated), masked);
    }
}

fn load(masks: &Masks, path: PathBuf, values: &[String]) -> Arc<Mask> {
    let lines = values.iter().enumerate().map(|(number, value)| format!("V{number}='{value}'"));
    std::fs::write(&path, lines.collect::<Vec<_>>().join("\n")).unwrap();
    masks.add_files(&[EnvironmentFile { path, optional: false }])
}

#[test]
fn only_rotated_values_are_evicted() {
    let dir = tempfile::tempdir().unwrap();
    let masks = Masks::default();
    load(&masks, dir.path().join("stable"), &["current-password".into()]);
    for round in 0..20 {
        let lines: Vec<String> = (0..600).map(|line| format!("{round}-{line:0100}")).collect();
        load(&masks, dir.path().join("rotating"), &[lines.join("\n")]);
    }
    let parts = &masks.known().parts;
    assert!(parts.contains("current-password"));
    assert!(parts.contains(&format!("18-{:0100}", 0)));
    assert!(!parts.contains(&format!("0-{:0100}", 0)));
}

/// The secret values use at most three letters, so they overlap and contain each other. The other
/// output has none of those letters, so a letter that remains after masking is part of a secret.
#[test]
fn no_part_of_a_value_survives_cuts_or_erasure() {
    const LETTERS: [char; 3] = ['A', 'B', 'Ä'];
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("logs/serve.log");
    std::fs::create_dir(dir.path().join("logs")).unwrap();
    for seed in 0..200 {
        let mut random = StdRng::seed_from_u64(seed);
        let letter_count = random.random_range(1..=3);
        let source: Vec<char> =
            (0..120).map(|_| LETTERS[random.random_range(0..letter_count)]).collect();
        let mut random_range = || {
            let start = random.random_range(0..60);
            start..start + random.random_range(8..60)
        };
        let ranges = vec![random_range(), random_range(), random_range(), random_range()];
        let texts = |ranges: Vec<Range<usize>>| {
            ranges.into_iter().map(|range| String::from_iter(&source[range]))
        };
        let values: Vec<String> = texts(ranges.clone()).collect();
        let output =
            values.iter().cloned().chain(texts(merge(ranges))).collect::<Vec<_>>().join(" and ");
        let mask_of = |values| load(&Masks::default(), dir.path().join("env"), values);
        let all = mask_of(&values);
        assert!(!all.apply(&output, false).contains(LETTERS), "seed {seed}");

        let start = random.random_range(0..output.len());
        let cut = String::from_utf8_lossy(
            &output.as_bytes()[start..random.random_range(start..=output.len())],
        );
        let masked = all.apply(&cut, true);
        assert!(
            masked
                .split(|letter| !LETTERS.contains(&letter))
                .all(|run| run.len() < 2 * EDGE_BYTES - 1),
            "seed {seed}"
        );

        let kept = mask_of(&values[..2]);
        let Some(deleted) = all.without(&kept) else { continue };
        std::fs::write(&log, &output).unwrap();
        crate::secrets::old_logs::erase(dir.path(), &deleted, &all).unwrap();
        let erased = std::fs::read_to_string(&log).unwrap();
        assert!(deleted.find(&erased, false).is_empty(), "seed {seed}");
        assert!(!kept.apply(&erased, false).contains(LETTERS), "seed {seed}");
    }
}
