//! Parses and validates the file's content.

use std::collections::BTreeMap;

use config::{Application, Problem};
use toml::{Table, Value};

use crate::{Error, MAX_BYTES, Manifest, Schema, Variables};

pub(crate) const DEFAULT_HINT: &str = "correct it, and push again";

/// Parses a manifest. Unknown tables are ignored, because a release may contain an unrelated file
/// with the same name.
///
/// # Errors
/// The content is too large, is not TOML, or has an invalid `[schema]` or `[environment]`.
pub fn parse(bytes: &[u8]) -> Result<Manifest, Error> {
    let (document, text) = document(bytes)?;
    let mut manifest = Manifest {
        schema: table(&document, "schema")?.map(schema).transpose()?,
        ..Manifest::default()
    };
    for (name, value) in table(&document, "environment")?.into_iter().flatten() {
        if let Value::Table(cluster) = value {
            let variables = cluster.iter().map(|(name, value)| variable(name, value));
            manifest.clusters.insert(name.clone(), variables.collect::<Result<_, _>>()?);
        } else {
            manifest.common.extend([variable(name, value)?]);
        }
    }
    if Application::is_defined_in(&document) {
        let application =
            Application::read(&document, &text).map_err(|problems| invalid_keys(&problems));
        manifest.application = Some(application.and_then(|application| {
            manifest.services = service_variables(&document)?;
            Ok(application)
        }));
    }
    Ok(manifest)
}

fn invalid_keys(problems: &[Problem]) -> Error {
    let describe = |Problem { line, key, text, .. }: &Problem| {
        format!("{}{key}: {text}", line.map(|line| format!("line {line}: ")).unwrap_or_default())
    };
    Error::new(problems.iter().map(describe).collect::<Vec<_>>().join("; "), DEFAULT_HINT)
}

fn service_variables(document: &Table) -> Result<BTreeMap<String, Variables>, Error> {
    let parse_service = |(name, service): (&String, &Value)| {
        let variables = service.get("environment").and_then(Value::as_table).into_iter().flatten();
        Ok((
            name.clone(),
            variables.map(|(name, value)| variable(name, value)).collect::<Result<_, Error>>()?,
        ))
    };
    table(document, "service")?.into_iter().flatten().map(parse_service).collect()
}

/// Returns the parsed file, and its text.
pub(crate) fn document(bytes: &[u8]) -> Result<(Table, String), Error> {
    if bytes.len() > MAX_BYTES {
        return Err(Error::new(
            format!("is larger than {MAX_BYTES} bytes"),
            "move large values to other files",
        ));
    }
    let text = model::text::decode(bytes)
        .map_err(|error| Error::new(error.to_string(), "then push again"))?;
    // Normalize line endings, so that multi-line values do not depend on git's checkout settings.
    let text = text.replace("\r\n", "\n");
    let explain = |line: usize, message: &str| {
        config::lookalikes::explanations(&text).remove(&line).unwrap_or_else(|| message.to_owned())
    };
    tomldepth::check(&text).map_err(|error| {
        let cause = explain(error.line, &error.to_string());
        Error::new(format!("line {}: {cause}", error.line), DEFAULT_HINT)
    })?;
    let document = text.parse().map_err(|error: toml::de::Error| {
        let Some(span) = error.span() else {
            return Error::new(format!("is not valid TOML: {}", error.message()), DEFAULT_HINT);
        };
        let before = text.bytes().take(span.start);
        let line = 1 + before.filter(|byte| *byte == b'\n').count();
        Error::new(
            format!("line {line} is not valid TOML: {}", explain(line, error.message())),
            DEFAULT_HINT,
        )
    })?;
    Ok((document, text))
}

fn table<'a>(document: &'a Table, name: &str) -> Result<Option<&'a Table>, Error> {
    match document.get(name) {
        Some(Value::Array(items)) if items.iter().any(Value::is_table) => {
            Err(Error::new(format!("[[{name}]] is a list of tables"), "use single brackets"))
        }
        value => Ok(value.and_then(Value::as_table)),
    }
}

fn schema(table: &Table) -> Result<Schema, Error> {
    const HINT: &str = "set generation to this release's schema version, and tolerates to the oldest one that works after its migration";
    if let Some(key) = table.keys().find(|key| !["generation", "tolerates"].contains(&key.as_str()))
    {
        return Err(Error::new(
            format!("[schema] has the unknown key {key:?}"),
            "use only generation and tolerates",
        ));
    }
    let number = |key: &str, min: u32| {
        let value =
            table.get(key).ok_or_else(|| Error::new(format!("schema.{key} is missing"), HINT))?;
        let number =
            value.as_integer().and_then(|it| u32::try_from(it).ok()).filter(|it| min <= *it);
        number.ok_or_else(|| {
            Error::new(format!("schema.{key} must be a whole number, {min} to {}", u32::MAX), HINT)
        })
    };
    let generation = number("generation", 1)?;
    let tolerates = number("tolerates", 0)?;
    if generation < tolerates {
        return Err(Error::new(
            format!("schema.tolerates ({tolerates}) is above schema.generation ({generation})"),
            HINT,
        ));
    }
    Ok(Schema { generation, tolerates })
}

fn variable(name: &str, value: &Value) -> Result<(String, String), Error> {
    let invalid = |problem, hint| Err(Error::new(format!("variable {name:?} {problem}"), hint));
    let is_name = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if !is_name {
        return invalid(
            "has an invalid name",
            "use letters, digits and `_`, and do not start with a digit",
        );
    }
    if model::secrets::is_reserved(name) {
        return invalid("is set by Deployinator itself", "remove it, and push again");
    }
    match value {
        Value::String(text) if text.contains('\0') => invalid("contains a NUL byte", DEFAULT_HINT),
        Value::String(text) => Ok((name.to_owned(), text.clone())),
        Value::Table(_) => invalid("is a table", "put a cluster name with dots in quotes"),
        _ => invalid("is not a string", "put its value in quotes"),
    }
}
