//! Checks that the current API is compatible with the API of each release.

use std::{collections::BTreeMap, fs, path::Path};

use prost::Message as _;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FileDescriptorSet, ServiceDescriptorProto,
};

/// The releases whose proto files are recorded, without comments. To add one:
/// `RECORD_DESCRIPTORS=COMMIT cargo test -p api released`.
const RELEASES: [&str; 7] =
    ["3e30d76", "bce44f1", "1e7fb97c", "bc1453d0", "aaa284c1", "00653f6b", "e3706def"];

/// The definitions that a client can rely on, by their path.
type Signatures = BTreeMap<String, String>;

fn signatures(set: &FileDescriptorSet) -> Signatures {
    let mut signatures = Signatures::new();
    for file in &set.file {
        file.message_type
            .iter()
            .for_each(|message| add_message(file.package(), message, &mut signatures));
        file.enum_type
            .iter()
            .for_each(|descriptor| add_enum(file.package(), descriptor, &mut signatures));
        file.service
            .iter()
            .for_each(|service| add_service(file.package(), service, &mut signatures));
    }
    signatures
}

fn add_message(scope: &str, message: &DescriptorProto, signatures: &mut Signatures) {
    let name = format!("{scope}.{}", message.name());
    for field in &message.field {
        let one_of = field
            .oneof_index
            .and_then(|index| message.oneof_decl.get(usize::try_from(index).ok()?));
        let one_of = one_of.filter(|_| !field.proto3_optional()).map_or("", |one_of| one_of.name());
        let kind = field.r#type();
        let label = field.label();
        let optional = field.proto3_optional();
        let signature = format!(
            "{} {kind:?} {} {label:?} {optional} {one_of}",
            field.name(),
            field.type_name()
        );
        signatures.insert(format!("{name}, field {}", field.number()), signature);
    }
    message.nested_type.iter().for_each(|nested| add_message(&name, nested, signatures));
    message.enum_type.iter().for_each(|descriptor| add_enum(&name, descriptor, signatures));
}

fn add_enum(scope: &str, descriptor: &EnumDescriptorProto, signatures: &mut Signatures) {
    for value in &descriptor.value {
        let path = format!("{scope}.{}, value {}", descriptor.name(), value.number());
        signatures.insert(path, value.name().to_owned());
    }
}

fn add_service(scope: &str, service: &ServiceDescriptorProto, signatures: &mut Signatures) {
    for call in &service.method {
        let streams = (call.client_streaming(), call.server_streaming());
        let path = format!("{scope}.{}.{}", service.name(), call.name());
        signatures
            .insert(path, format!("{} -> {} {streams:?}", call.input_type(), call.output_type()));
    }
}

/// Streaming calls between agents of 0.2.0. They were always optional: on `UNIMPLEMENTED` the
/// caller uses the unary call.
const OPTIONAL_CALLS: [&str; 3] = ["ExchangeEach", "ProposeEach", "SightEach"];

/// The definitions of `old` that are missing or different in `new`.
fn breaking_changes(old: &Signatures, new: &Signatures) -> Vec<String> {
    let changed = old.iter().filter(|(path, signature)| new.get(*path) != Some(signature));
    changed
        .map(|(path, signature)| format!("{path}: was {signature}, is {:?}", new.get(path)))
        .collect()
}

fn current_api() -> FileDescriptorSet {
    let mut current_api = FileDescriptorSet::decode(crate::DESCRIPTORS).unwrap();
    current_api.file.iter_mut().for_each(|file| file.source_code_info = None);
    current_api
}

#[test]
fn released_api_stays_compatible() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released");
    if let Ok(release) = std::env::var("RECORD_DESCRIPTORS") {
        fs::write(folder.join(release).join("descriptors.bin"), current_api().encode_to_vec())
            .unwrap();
    }
    for release in RELEASES {
        let old = fs::read(folder.join(release).join("descriptors.bin")).unwrap();
        let old = signatures(&FileDescriptorSet::decode(&*old).unwrap());
        assert!(old.len() > 400, "{} definitions are too few", old.len());
        let mut broken = breaking_changes(&old, &signatures(&current_api()));
        broken.retain(|line| !OPTIONAL_CALLS.iter().any(|call| line.contains(call)));
        assert!(broken.is_empty(), "clients of {release} break:\n{}", broken.join("\n"));
    }
}

#[test]
fn detects_breaking_changes_and_allows_additions() {
    let old = signatures(&current_api());
    let mut new = current_api();
    let rollout = new.file.iter_mut().find(|file| file.name().ends_with("rollout.proto")).unwrap();
    rollout.message_type[0].field[0].number = Some(1000);
    rollout.enum_type[0].value.remove(1);
    let broken = breaking_changes(&old, &signatures(&new));
    let paths: Vec<&str> = broken.iter().filter_map(|line| line.split(": was").next()).collect();
    assert_eq!(paths, ["deployinator.v1.Rollout, field 1", "deployinator.v1.RolloutKind, value 1"]);
}
