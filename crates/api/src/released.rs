//! Checks that the current API is compatible with the API of each release.

use std::{collections::BTreeMap, fs, path::Path};

use prost::Message as _;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet, ServiceDescriptorProto};

/// The releases whose proto files are recorded, without comments. To add one: `RECORD_DESCRIPTORS=COMMIT cargo test -p api released`.
const RELEASES: [&str; 4] = ["3e30d76", "bce44f1", "1e7fb97c", "bc1453d0"];

/// The definitions that a client can rely on, by their path.
type Facts = BTreeMap<String, String>;

fn facts(set: &FileDescriptorSet) -> Facts {
    let mut facts = Facts::new();
    for file in &set.file {
        file.message_type.iter().for_each(|message| of_message(file.package(), message, &mut facts));
        file.enum_type.iter().for_each(|list| of_enum(file.package(), list, &mut facts));
        file.service.iter().for_each(|service| of_service(file.package(), service, &mut facts));
    }
    facts
}

fn of_message(within: &str, message: &DescriptorProto, facts: &mut Facts) {
    let name = format!("{within}.{}", message.name());
    for field in &message.field {
        let one_of = field.oneof_index.and_then(|index| message.oneof_decl.get(usize::try_from(index).ok()?));
        let one_of = one_of.filter(|_| !field.proto3_optional()).map_or("", |one_of| one_of.name());
        let (kind, label) = (field.r#type(), field.label());
        let optional = field.proto3_optional();
        let fact = format!("{} {kind:?} {} {label:?} {optional} {one_of}", field.name(), field.type_name());
        facts.insert(format!("{name}, field {}", field.number()), fact);
    }
    message.nested_type.iter().for_each(|nested| of_message(&name, nested, facts));
    message.enum_type.iter().for_each(|list| of_enum(&name, list, facts));
}

fn of_enum(within: &str, list: &EnumDescriptorProto, facts: &mut Facts) {
    for value in &list.value {
        let place = format!("{within}.{}, value {}", list.name(), value.number());
        facts.insert(place, value.name().to_owned());
    }
}

fn of_service(within: &str, service: &ServiceDescriptorProto, facts: &mut Facts) {
    for call in &service.method {
        let streams = (call.client_streaming(), call.server_streaming());
        let place = format!("{within}.{}.{}", service.name(), call.name());
        facts.insert(place, format!("{} -> {} {streams:?}", call.input_type(), call.output_type()));
    }
}

/// Streaming calls between agents of 0.2.0. They were always optional: on `UNIMPLEMENTED` the caller uses the unary call.
const OPTIONAL_CALLS: [&str; 3] = ["ExchangeEach", "ProposeEach", "SightEach"];

/// The definitions of `old` that are missing or different in `new`.
fn broken(old: &Facts, new: &Facts) -> Vec<String> {
    let changed = old.iter().filter(|(place, fact)| new.get(*place) != Some(fact));
    changed.map(|(place, fact)| format!("{place}: was {fact}, is {:?}", new.get(place))).collect()
}

fn today() -> FileDescriptorSet {
    let mut today = FileDescriptorSet::decode(crate::DESCRIPTORS).unwrap();
    today.file.iter_mut().for_each(|file| file.source_code_info = None);
    today
}

#[test]
fn released_api_stays_compatible() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released");
    if let Ok(release) = std::env::var("RECORD_DESCRIPTORS") {
        fs::write(folder.join(release).join("descriptors.bin"), today().encode_to_vec()).unwrap();
    }
    for release in RELEASES {
        let old = fs::read(folder.join(release).join("descriptors.bin")).unwrap();
        let old = facts(&FileDescriptorSet::decode(&*old).unwrap());
        assert!(400 < old.len(), "{} are few", old.len());
        let mut broken = broken(&old, &facts(&today()));
        broken.retain(|line| !OPTIONAL_CALLS.iter().any(|call| line.contains(call)));
        assert!(broken.is_empty(), "clients of {release} break:\n{}", broken.join("\n"));
    }
}

#[test]
fn detects_breaking_changes_and_allows_additions() {
    let old = facts(&today());
    let mut new = today();
    let rollout = new.file.iter_mut().find(|file| file.name().ends_with("rollout.proto")).unwrap();
    rollout.message_type[0].field[0].number = Some(1000);
    rollout.enum_type[0].value.remove(1);
    let broken = broken(&old, &facts(&new));
    let places: Vec<&str> = broken.iter().filter_map(|line| line.split(": was").next()).collect();
    assert_eq!(places, ["deployinator.v1.Rollout, field 1", "deployinator.v1.RolloutKind, value 1"]);
}
