//! Renders the first-boot scripts as Terraform does. The lab compares the two renderings.

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, ensure};

/// The template directory.
#[must_use]
pub fn templates() -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../terraform/fleet/userdata"))
}

/// The script that all templates include.
pub fn common_script() -> Result<String> {
    fs::read_to_string(templates().join("common.sh")).context("read common.sh")
}

/// Renders a template. Pass a list as space-separated values.
pub fn userdata(template: &str, variables: &[(&str, &str)]) -> Result<String> {
    let path = templates().join(template);
    let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    let mut text = text.replace("${common}", &common_script()?);
    for (name, value) in variables {
        let placeholders = [
            (format!(r#"${{replace({name}, "'", "'\\''")}}"#), value.replace('\'', r"'\''")),
            (format!(r#"${{join(" ", {name})}}"#), (*value).to_owned()),
            (format!("${{{name}}}"), (*value).to_owned()),
        ];
        let (placeholder, value) = placeholders
            .iter()
            .find(|(placeholder, _)| text.contains(placeholder.as_str()))
            .with_context(|| format!("{template} does not use {name}"))?;
        text = text.replace(placeholder, value);
    }
    ensure!(!text.contains("='${"), "{template} has more variables");
    Ok(text.replace("%%{", "%{"))
}
