//! Commands of `kiva` in documents and help texts are accepted by the parser.

use std::fs;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::{Command, CommandFactory, Parser};

use crate::Kiva;

/// Splits a command as a shell does, up to a comment, a pipe or a redirection. Placeholders become
/// numbers, which every kind of value accepts.
fn words(command: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    for character in command.chars().chain([' ']) {
        match (quote, character) {
            (Some(open), _) if open == character => quote = None,
            (None, '\'' | '"') => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (None, '#' | '|' | '>' | ';' | '&') if word.is_none() => break,
            (None, ' ') => words.extend(word.take()),
            _ => word.get_or_insert_default().push(character),
        }
    }
    let is_placeholder = |word: &str| word.chars().all(|c| c.is_ascii_uppercase() || c == '…');
    words.retain(|word| word != "…" && word != "...");
    words.iter().map(|word| if is_placeholder(word) { "1".into() } else { word.clone() }).collect()
}

/// Parses a command. A mention within a sentence may leave out arguments.
fn check(place: &str, command: &str, is_mention: bool) {
    let Err(error) = Kiva::try_parse_from(words(command)) else { return };
    let is_accepted = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => is_mention,
        _ => false,
    };
    assert!(is_accepted, "{place}: {command}\n{error}");
}

/// Checks the commands of a document, and returns their number.
fn check_document(path: &Path) -> usize {
    let text = fs::read_to_string(path).expect("a readable document");
    let text = text.replace("\\\n", " ");
    // Language of the current code block.
    let mut block = None;
    let mut count = 0;
    for line in text.lines() {
        if let Some(language) = line.trim_start().strip_prefix("```") {
            block = block.xor(Some(language));
            continue;
        }
        let commands: Vec<&str> = match block {
            // Its lines without a prompt are output.
            Some("console") => line.strip_prefix("$ ").into_iter().collect(),
            Some(_) => vec![line.trim_start_matches("$ ")],
            None => line.split('`').skip(1).step_by(2).collect(),
        };
        for command in commands {
            // Without further arguments, cargo runs this program.
            let programs = ["kiva ", "cargo run -- ", "cargo run --release -- "];
            if let Some(rest) = programs.iter().find_map(|it| command.strip_prefix(it)) {
                let command = format!("kiva {rest}");
                check(&path.display().to_string(), &command, block.is_none());
                count += 1;
            }
        }
    }
    count
}

fn documents(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("a readable folder");
    let mut found = Vec::new();
    for path in entries.map(|entry| entry.expect("a readable folder").path()) {
        if path.is_dir() {
            found.extend(documents(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
    found
}

/// Checks the examples in the help of `command` and its subcommands, and returns their number.
fn check_help(command: &Command) -> usize {
    let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let examples = help.lines().filter_map(|line| line.strip_prefix("  kiva "));
    let mut count = 0;
    for example in examples {
        let example = example.split("   ").next().unwrap_or(example);
        check(command.get_name(), &format!("kiva {example}"), false);
        count += 1;
    }
    count + command.get_subcommands().map(check_help).sum::<usize>()
}

#[test]
fn commands_in_documents_are_accepted() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut documents = documents(&root.join("docs"));
    documents.extend([root.join("README.md"), root.join("ARCHITECTURE.md")]);
    // It names the first bytes of files, which look like a command.
    documents.retain(|path| !path.ends_with("formats.md"));
    let count: usize = documents.iter().map(|path| check_document(path)).sum();
    assert!(count > 50, "only {count} commands were found");
}

#[test]
fn examples_in_help_texts_are_accepted() {
    let count = check_help(&Kiva::command());
    assert!(count > 30, "only {count} examples were found");
}
