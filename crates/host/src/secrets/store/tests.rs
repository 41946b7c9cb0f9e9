use std::sync::Arc;

use model::{
    Incarnation,
    secrets::{Entry, Version},
};

use super::*;

const NOW: WallTime = WallTime(1_000_000_000);

fn fence(revision: u64) -> Fence {
    Fence { incarnation: Incarnation::default(), revision: Revision(revision) }
}

fn batch(number: u128, values: &[(&str, &str)]) -> Values {
    [(
        number.into(),
        values.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
    )]
    .into()
}

fn assigned(version: u64, entries: &[(&str, u128)]) -> AssignedSecrets {
    let entry = |(name, batch): &(&str, u128)| {
        ((*name).into(), Entry { batch: (*batch).into(), by: String::new(), at: NOW })
    };
    let version = Version { id: fence(version), entries: entries.iter().map(entry).collect() };
    AssignedSecrets {
        is_granted: true,
        versions: vec![Arc::new(version)],
        ..AssignedSecrets::default()
    }
}

fn all_text(store: &Store) -> String {
    fs::read_dir(&store.0)
        .unwrap()
        .map(|entry| fs::read_to_string(entry.unwrap().path()).unwrap())
        .collect()
}

#[test]
fn version_is_written_complete_and_verbatim() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store(dir.path().join("secrets"));
    let special_chars = " a\\\n\"b\" $c `d` 'e' #f\r\n\u{feff}\\";
    let wanted = assigned(5, &[("A", 1), ("B", 2)]);
    store.receive(batch(1, &[("A", special_chars)]), NOW).unwrap();
    assert_eq!(store.assemble(&wanted, true), StoredSecrets::default());
    store.receive(batch(2, &[("B", "")]), NOW).unwrap();
    assert_eq!(store.assemble(&wanted, false), StoredSecrets::default());
    assert_eq!(store.assemble(&wanted, true).versions, [fence(5)].into());
    let read = supervisor::environment::read(&[store.file(fence(5))]).unwrap();
    assert_eq!(read, [("A".into(), special_chars.into()), ("B".into(), String::new())].into());
}

#[test]
fn old_and_unclaimed_values_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store(dir.path().join("secrets"));
    let old = assigned(5, &[("A", 1), ("B", 1)]);
    let new = assigned(9, &[("A", 2), ("B", 1)]);
    store.receive(batch(1, &[("A", "old-a"), ("B", "kept-b")]), NOW).unwrap();
    let _ = store.assemble(&old, true);
    store.receive(batch(2, &[("A", "new-a")]), NOW).unwrap();
    store.receive(batch(3, &[("A", "refused")]), NOW).unwrap();
    store.prune(&old, Revision(5), &[].into(), NOW, &Masks::default()).unwrap();
    store.prune(&new, Revision(9), &[fence(5)].into(), NOW, &Masks::default()).unwrap();
    assert!(store.file(fence(5)).path.exists(), "the host may have to roll back");
    store.prune(&old, Revision(6), &[].into(), NOW, &Masks::default()).unwrap();
    assert!(all_text(&store).contains("new-a"), "an outdated assignment deletes nothing");
    store
        .prune(&new, Revision(10), &[].into(), WallTime(NOW.0 + UNCLAIMED_MS), &Masks::default())
        .unwrap();
    let text = all_text(&store);
    assert_eq!(
        ["old-a", "refused", "new-a", "kept-b"].map(|it| text.contains(it)),
        [false, false, true, true]
    );
}
