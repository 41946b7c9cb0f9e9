//! The scripts that set hosts up at their first boot, with their variables filled in as Terraform does it. The lab compares both.

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, ensure};

/// Where the templates are.
#[must_use]
pub fn templates() -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../terraform/fleet/userdata"))
}

/// What the templates share.
pub fn common() -> Result<String> {
    fs::read_to_string(templates().join("common.sh")).context("read what the templates share")
}

/// Fills a template in. A list is given as its values, with a blank between them.
pub fn userdata(template: &str, variables: &[(&str, &str)]) -> Result<String> {
    let path = templates().join(template);
    let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    let mut text = text.replace("${common}", &common()?);
    for (name, value) in variables {
        let ways = [
            (format!(r#"${{replace({name}, "'", "'\\''")}}"#), value.replace('\'', r"'\''")),
            (format!(r#"${{join(" ", {name})}}"#), (*value).to_owned()),
            (format!("${{{name}}}"), (*value).to_owned()),
        ];
        let (way, value) = ways
            .iter()
            .find(|(way, _)| text.contains(way.as_str()))
            .with_context(|| format!("{template} does not say {name}"))?;
        text = text.replace(way, value);
    }
    ensure!(!text.contains("='${"), "{template} has more variables");
    Ok(text.replace("%%{", "%{"))
}
