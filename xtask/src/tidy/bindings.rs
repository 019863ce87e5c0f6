//! One binding per `let`.
//!
//! A tuple that is built only to be taken apart hides the order of its parts, and the reader has to
//! count to find a name's value. A `let` may still take apart what a function returns, and match
//! several values at once with `else`.

use super::Finding;
use super::repo::Repo;
use super::source::{Source, find_word};

/// Finds each `let` that binds the parts of a literal tuple or array.
pub(crate) fn check(repo: &Repo) -> Vec<Finding> {
    repo.sources().iter().flat_map(check_source).collect()
}

fn check_source(source: &Source) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (position, line) in source.code.iter().enumerate() {
        let Some(start) = find_word(line, "let (").or(find_word(line, "let [")) else { continue };
        // The statement may go on in the next lines.
        let rest = source.code[position..].join("\n");
        if binds_literal(&rest[start + "let ".len()..]).is_some() {
            let wrong = "one `let` has several bindings with their own values";
            let instead = "write one `let` for each";
            findings.push(Finding::new(&source.path, position + 1, wrong, instead));
        }
    }
    findings
}

/// Matches code that begins with `(…) = (…);` or `[…] = […];`, with or without a type.
fn binds_literal(code: &str) -> Option<()> {
    let after_pattern = skip_brackets(code)?.trim_start();
    let after_type = match after_pattern.strip_prefix(':') {
        Some(annotation) => skip_brackets(annotation.trim_start())?.trim_start(),
        None => after_pattern,
    };
    let value = after_type.strip_prefix('=')?.trim_start();
    skip_brackets(value)?.starts_with(';').then_some(())
}

/// Returns the code after the brackets with which it begins.
fn skip_brackets(code: &str) -> Option<&str> {
    let inside = code.strip_prefix(['(', '['])?;
    let mut depth = 1;
    for (position, character) in inside.char_indices() {
        match character {
            '(' | '[' => depth += 1,
            ')' | ']' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return Some(&inside[position + 1..]);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines_with_findings(code: &str) -> Vec<usize> {
        let findings = check(&Repo::of(&[("crates/x/src/lib.rs", code)]));
        findings.iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn several_values_in_one_let_are_found() {
        for code in [
            "let (a, b) = (1, f(2));",
            "let (mut a, b): (Vec<u8>, u8) = (Vec::new(), 2);",
            "let (a, b) =\n    (f(\")\"), g(|x| {\n x;\n }));",
            "let [a, b] = [1, 2];",
        ] {
            assert_eq!(lines_with_findings(&format!("f();\n{code}")), [2], "{code}");
        }
    }

    #[test]
    fn a_result_may_be_taken_apart() {
        for code in [
            "let (sender, receiver) = channel();",
            "let (a, b) = (0..9).partition(f);",
            "let [a, b] = [1, 2].map(f);",
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "if let (Some(a), 1) = (x, y) {}",
            "// let (a, b) = (1, 2);",
            "let (a, b",
        ] {
            assert_eq!(lines_with_findings(code), [0; 0], "{code}");
        }
    }
}
