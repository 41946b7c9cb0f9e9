//! Limits the total nesting depth of a TOML document. Call [`check`] before parsing one.
//!
//! The `toml` crate limits brackets and the parts of a dotted key separately. Their product is
//! enough to overflow the stack when the document is converted or dropped.

use std::{cell::OnceCell, mem};

use toml_parser::{
    ErrorSink, Expected, ParseError, Source, Span,
    lexer::{Token, TokenKind},
    parser::{EventReceiver, parse_document},
};

/// The same as `serde_json`'s limit. A table header adds its own levels, which `toml` limits.
const MAX_DEPTH: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{problem}")]
pub struct Error {
    pub line: usize,
    problem: String,
}

/// Fails if parsing the document could nest too deeply.
///
/// While `toml` recovers from a syntax error, it can exceed its own depth limits. So a syntax error
/// fails this check too, unless the document has too few brackets and dots to be deep.
pub fn check(text: &str) -> Result<(), Error> {
    let tokens = Source::new(text).lex().into_vec();
    if upper_bound(&tokens) <= MAX_DEPTH {
        return Ok(());
    }
    let first_error = OnceCell::new();
    let mut depth = Depth { enclosing: Vec::new(), parts: 1, value: 0, first_error: &first_error };
    parse_document(&tokens, &mut depth, &mut |error| drop(first_error.set(error)));
    let Some(error) = first_error.get() else { return Ok(()) };
    let offset = error.unexpected().or(error.context()).map_or(0, |span| span.start());
    let line = 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
    Err(Error { line, problem: describe(error) })
}

/// The depth if all brackets were nested, and every inline table had the longest key.
fn upper_bound(tokens: &[Token]) -> usize {
    let count = |tokens: &[Token], kind| tokens.iter().filter(|token| token.kind() == kind).count();
    let keys = tokens.split(|token| token.kind() == TokenKind::Equals);
    let longest_key = keys.map(|key| 1 + count(key, TokenKind::Dot)).max().unwrap_or(1);
    let tables = 1 + count(tokens, TokenKind::LeftCurlyBracket);
    longest_key.saturating_mul(tables).saturating_add(count(tokens, TokenKind::LeftSquareBracket))
}

fn describe(error: &ParseError) -> String {
    let expected =
        error.expected().unwrap_or_default().iter().filter_map(|expected| match expected {
            Expected::Literal(text) => Some(format!("`{}`", text.escape_debug())),
            Expected::Description(text) => Some((*text).to_owned()),
            _ => None,
        });
    match expected.collect::<Vec<_>>().join(" or ").as_str() {
        "" => error.description().to_owned(),
        expected => format!("{}, expected {expected}", error.description()),
    }
}

struct Depth<'a> {
    /// The depth of each open array and inline table.
    enclosing: Vec<usize>,
    /// The number of parts in the key that is being read.
    parts: usize,
    /// The depth of the next value.
    value: usize,
    first_error: &'a OnceCell<ParseError>,
}

impl Depth<'_> {
    fn set_value_depth(&mut self, depth: usize, span: Span, errors: &mut dyn ErrorSink) {
        self.value = depth;
        if depth > MAX_DEPTH {
            let problem = format!("keys and values are nested more than {MAX_DEPTH} levels deep");
            errors.report_error(ParseError::new(problem).with_unexpected(span));
        }
    }
}

impl EventReceiver for Depth<'_> {
    fn key_sep(&mut self, _: Span, _: &mut dyn ErrorSink) {
        self.parts += 1;
    }

    fn key_val_sep(&mut self, span: Span, errors: &mut dyn ErrorSink) {
        let depth = self.enclosing.last().unwrap_or(&0) + mem::replace(&mut self.parts, 1);
        self.set_value_depth(depth, span, errors);
    }

    fn std_table_close(&mut self, _: Span, _: &mut dyn ErrorSink) {
        self.parts = 1;
    }

    fn array_table_close(&mut self, _: Span, _: &mut dyn ErrorSink) {
        self.parts = 1;
    }

    /// On `false`, the parser skips the content without recursing.
    fn array_open(&mut self, span: Span, errors: &mut dyn ErrorSink) -> bool {
        self.enclosing.push(self.value);
        self.set_value_depth(self.value + 1, span, errors);
        self.first_error.get().is_none()
    }

    fn array_close(&mut self, _: Span, _: &mut dyn ErrorSink) {
        self.value = self.enclosing.pop().unwrap_or(0);
    }

    fn inline_table_open(&mut self, span: Span, errors: &mut dyn ErrorSink) -> bool {
        self.array_open(span, errors)
    }

    fn inline_table_close(&mut self, span: Span, errors: &mut dyn ErrorSink) {
        self.array_close(span, errors);
    }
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
        assert_eq!(check(&nested(16, 7).repeat(2)), Ok(()));
        assert_eq!(check(&nested(43, 2)).unwrap_err().line, 2);
        assert_eq!(check(&nested(16, 7).replace('1', "[1]")).unwrap_err().line, 2);
        assert_eq!(check(nested(78, 78).trim_end_matches('}')).unwrap_err().line, 2);
    }

    #[test]
    fn only_a_small_malformed_document_is_left_to_the_parser() {
        for step in ["{{}a=", "{[]a="] {
            assert_eq!(check(&format!("a={}", step.repeat(10))), Ok(()));
            assert!(check(&format!("a={}", step.repeat(100_000))).is_err());
        }
    }

    #[test]
    fn syntax_error_in_large_file_is_reported() {
        assert_eq!(check(&("a.b = 1\n".repeat(500) + "user 'x'")), Ok(()), "the parser reports it");
        let error = check(&("a = [1]\n".repeat(500) + "user 'x'")).unwrap_err();
        assert_eq!(
            (error.line, error.to_string().as_str()),
            (501, "key with no value, expected `=`")
        );
    }

    #[test]
    fn depth_ignores_siblings_strings_and_comments() {
        let noise = "a.[{".repeat(200);
        let table = format!("[[a.b]]\nc.d = {{ e.f = [1.5, '{noise}'] }} # {noise}\n");
        assert_eq!(check(&table.repeat(200)), Ok(()));
    }
}
