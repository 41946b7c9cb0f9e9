//! Limits the length of source files.

use super::tree::Tree;
use crate::verify::Problem;

const MAX_LINES: usize = 600;

pub(super) fn check(tree: &Tree) -> Vec<Problem> {
    let long = tree.with_extension("rs").filter_map(|(path, text)| {
        let lines = text.lines().count();
        (lines > MAX_LINES)
            .then(|| Problem::in_file(path, format!("{lines} lines, over {MAX_LINES}; split it")))
    });
    long.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(lines: usize) -> usize {
        check(&Tree::from_files(&[("a.rs", &"x\n".repeat(lines)), ("long.md", &"x\n".repeat(900))]))
            .len()
    }

    #[test]
    fn only_source_files_over_the_limit_fail() {
        assert_eq!(problems(600), 0);
        assert_eq!(problems(601), 1);
    }
}
