//! Limits the total nesting depth of a TOML document. Call [`check`] before parsing one.
//!
//! The `toml` crate limits brackets and the parts of a dotted key separately. Their product is enough to overflow the
//! stack when the document is converted or dropped.

use toml_parser::{
    Source,
    parser::{Event, EventKind, RecursionGuard, parse_document},
};

/// The same as `serde_json`'s limit. A table header adds its own levels, which `toml` limits.
pub const MAX_DEPTH: u32 = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("keys and values are nested more than {MAX_DEPTH} levels deep")]
pub struct TooDeep {
    pub line: usize,
}

/// Measures the depth without building the document. Syntax errors are left to the parser.
pub fn check(text: &str) -> Result<(), TooDeep> {
    let tokens = Source::new(text).lex().into_vec();
    let mut events: Vec<Event> = Vec::new();
    parse_document(&tokens, &mut RecursionGuard::new(&mut events, MAX_DEPTH), &mut ());

    // Each open bracket counts with its longest key so far, because error recovery can attach a value to an earlier key.
    let mut enclosing: Vec<u32> = Vec::new();
    let (mut longest_key, mut key) = (1, 1);
    for event in events {
        match event.kind() {
            EventKind::KeySep => {
                key += 1;
                longest_key = longest_key.max(key);
            }
            EventKind::KeyValSep | EventKind::StdTableClose | EventKind::ArrayTableClose => key = 1,
            EventKind::InlineTableOpen | EventKind::ArrayOpen => {
                enclosing.push(std::mem::replace(&mut longest_key, 1))
            }
            EventKind::InlineTableClose | EventKind::ArrayClose => {
                longest_key = enclosing.pop().unwrap_or(longest_key)
            }
            _ => continue,
        }
        if MAX_DEPTH < enclosing.iter().sum::<u32>() + longest_key {
            let line = 1 + text.bytes().take(event.span().start()).filter(|byte| *byte == b'\n').count();
            return Err(TooDeep { line });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nested(parts: usize, tables: usize) -> String {
        let key = vec!["a"; parts].join(".");
        format!("\n{key} = {}1{}", format!("{{ {key} = ").repeat(tables), "}".repeat(tables))
    }

    #[test]
    fn dotted_keys_and_brackets_add_up() {
        assert_eq!(check(&nested(16, 7)), Ok(()));
        assert_eq!(check(&nested(43, 2)), Err(TooDeep { line: 2 }));
        assert_eq!(check(&nested(16, 7).replace('1', "[1]")), Err(TooDeep { line: 2 }));
        assert_eq!(check(nested(78, 78).trim_end_matches('}')), Err(TooDeep { line: 2 }));
    }

    #[test]
    fn siblings_strings_and_comments_add_nothing() {
        let noise = "a.[{".repeat(200);
        let table = format!("[[a.b]]\nc.d = {{ e.f = [1.5, '{noise}'] }} # {noise}\n");
        assert_eq!(check(&table.repeat(200)), Ok(()));
    }
}
