//! Compiles every file under `/proto` with protox, so that no `protoc` is needed to build.
//!
//! Also derives the JSON form of the messages: fields keep their proto names, and enum values are
//! written as strings.

use std::{env, fmt::Write as _, fs, path::PathBuf};

use prost::Message as _;
use prost_types::{DescriptorProto, FileDescriptorSet, field_descriptor_proto::Type};
use tonic_prost_build::Builder;

/// Messages that serialize as a single string, with a manual `Serialize` implementation.
const STRING_MESSAGES: [&str; 3] = ["Cursor", "Fence", "Release"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?).join("../../proto");
    let package = root.join("deployinator/v1");
    println!("cargo:rerun-if-changed={}", root.display());

    let mut files: Vec<PathBuf> = fs::read_dir(&package)?
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<_, _>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
    files.sort();

    let descriptors = protox::compile(&files, [&root])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let messages = descriptors.file.iter().flat_map(|file| &file.message_type);
    fs::write(out.join("texts.rs"), messages.map(texts).collect::<String>())?;
    derive_json(tonic_prost_build::configure(), &descriptors).compile_fds(descriptors)?;

    let generated = out.join("deployinator.v1.rs");
    fs::write(&generated, with_native_async(&fs::read_to_string(&generated)?))?;
    Ok(())
}

/// Gives the servers' traits plain `async fn`s. The lifetime bounds that `async_trait` adds defeat
/// the compiler's cache, so it would prove anew for each method that the agent's state is `Send`.
fn with_native_async(code: &str) -> String {
    code.replace("#[async_trait]", "#[trait_variant::make(Send)]")
}

fn derive_json(mut builder: Builder, descriptors: &FileDescriptorSet) -> Builder {
    let messages = descriptors
        .file
        .iter()
        .flat_map(|file| file.message_type.iter().map(move |it| (file.package(), it)));
    for (package, message) in
        messages.filter(|(_, message)| !STRING_MESSAGES.contains(&message.name()))
    {
        let path = format!(".{package}.{}", message.name());
        let derived = "#[derive(serde::Serialize)]\n#[serde(rename_all = \"snake_case\")]";
        builder = builder.type_attribute(&path, derived);
        for field in &message.field {
            let with = match (field.r#type(), field.name()) {
                (Type::Enum, _) => {
                    let enum_name = field.type_name().rsplit('.').next().unwrap_or_default();
                    format!("crate::enum_names::serialize::<crate::v1::{enum_name}, _, _>")
                }
                // Rollout ids are displayed as `r12`.
                (Type::Uint64, "rollout") => "crate::enum_names::serialize_rollout".to_owned(),
                (Type::Uint64, "rollback") if message.name() == "Probation" => {
                    "crate::enum_names::serialize_rollout".to_owned()
                }
                _ => continue,
            };
            let attribute = format!("#[serde(serialize_with = \"{with}\")]");
            builder = builder.field_attribute(format!("{path}.{}", field.name()), attribute);
        }
    }
    for part in ["git_rev", "ci_run", "author", "subject"] {
        let skip_if_empty = "#[serde(skip_serializing_if = \"String::is_empty\")]";
        builder = builder.field_attribute(format!("Provenance.{part}"), skip_if_empty);
    }
    builder = builder.field_attribute("Policy.knows_gates", "#[serde(skip)]");
    builder = builder.field_attribute("HostStatus.similar", "#[serde(skip)]");
    builder
        .field_attribute("Operator.caller", "#[serde(skip_serializing_if = \"Option::is_none\")]")
}

/// The implementation of `Texts` for a message.
fn texts(message: &DescriptorProto) -> String {
    let name = message.name();
    let module: String = name
        .chars()
        .flat_map(|letter| {
            letter.is_uppercase().then_some('_').into_iter().chain(letter.to_lowercase())
        })
        .skip(1)
        .collect();
    let mut body = String::new();
    for field in
        message.field.iter().filter(|field| matches!(field.r#type(), Type::String | Type::Message))
    {
        let field_name = field.name();
        let oneof = field.oneof_index.filter(|_| !field.proto3_optional());
        let _ = match oneof.and_then(|at| message.oneof_decl.get(usize::try_from(at).ok()?)) {
            Some(oneof) => {
                let group = oneof.name();
                let kind = camel_case(oneof.name());
                let variant = camel_case(field_name);
                writeln!(
                    body,
                    "if let Some(v1::{module}::{kind}::{variant}(it)) = &mut self.r#{group} {{ it.edit_texts({field_name:?}, edit); }}"
                )
            }
            None => writeln!(body, "self.r#{field_name}.edit_texts({field_name:?}, edit);"),
        };
    }
    let edit = if body.is_empty() { "_" } else { "edit" };
    format!(
        "impl Texts for v1::{name} {{ fn edit_texts(&mut self, _: &str, {edit}: Edit) {{\n{body}}} }}\n"
    )
}

fn camel_case(name: &str) -> String {
    name.split('_').map(|word| word[..1].to_uppercase() + &word[1..]).collect()
}
