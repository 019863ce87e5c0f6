//! Comments and names in the language of the field.
//!
//! A reader searches with the words that every paper, manual and other store uses. Three figures
//! show whether that works, and each has a limit: pronouns and question words in comments that hide
//! the actor, item docs that begin with one of them, and type names with several definitions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::Finding;
use super::repo::Repo;
use super::source::{Source, find_word};

/// Words that stand where an actor or a thing should be named.
const VAGUE: [&str; 16] = [
    "who",
    "whoever",
    "whom",
    "whose",
    "what",
    "whatever",
    "whichever",
    "somebody",
    "someone",
    "nobody",
    "everybody",
    "everyone",
    "anybody",
    "anyone",
    "no one",
    "one another",
];

/// First words of a doc comment that say nothing about its item, besides [`VAGUE`].
const EMPTY_BEGINNINGS: [&str; 30] = [
    "which",
    "where",
    "wherever",
    "when",
    "whenever",
    "why",
    "how",
    "whether",
    "something",
    "nothing",
    "everything",
    "anything",
    "it",
    "its",
    "they",
    "their",
    "he",
    "she",
    "we",
    "our",
    "you",
    "your",
    "i",
    "this",
    "that",
    "these",
    "those",
    "there",
    "others",
    "ones",
];

/// Private words, and the terms of the field for them.
const PRIVATE_WORDS: [(&str, &str); 20] = [
    ("births", "creation"),
    ("courier", "background runtime"),
    ("crew", "workers"),
    ("customs", "conversion"),
    ("deeds", "events"),
    ("dormant", "hibernating"),
    ("farewell", "removal"),
    ("guest", "inline worker"),
    ("keeper", "supervisor"),
    ("ledger", "storage"),
    ("lie down", "hibernate"),
    ("lies down", "hibernates"),
    ("pace", "speed"),
    ("parcel", "message"),
    ("ringer", "waker"),
    ("roster", "members"),
    ("rouse", "wake"),
    ("shelf", "index"),
    ("sleeper", "hibernating region"),
    ("ways", "settings"),
];

/// Names that every crate may define for itself, as in the standard library.
const IDIOMS: [&str; 3] = ["Config", "Error", "Options"];

/// Names that programs outside use from two published interfaces.
const PUBLISHED: [&str; 1] = ["Snapshot"];

/// Vague words in a thousand words of comment, at most.
const VAGUE_PER_THOUSAND_MAX: usize = 3;

/// Type names that are defined more than once, at most, private ones included.
const REPEATED_NAMES_MAX: usize = 40;

/// The figures of all product code below `crates/`.
#[derive(Default)]
pub(crate) struct Figures {
    words: usize,
    vague: usize,
    docs: usize,
    empty_beginnings: usize,
    /// Type names, with the files that define them.
    types: BTreeMap<String, Vec<Definition>>,
}

struct Definition {
    path: String,
    line: usize,
    is_public: bool,
}

impl Figures {
    /// Counts in all sources of the product.
    pub(crate) fn of(repo: &Repo) -> Self {
        let mut figures = Self::default();
        for source in repo.sources().iter().filter(|source| source.crate_name().is_some()) {
            figures.add(source);
        }
        figures
    }

    fn add(&mut self, source: &Source) {
        let comments =
            source.comments.iter().zip(&source.is_test).filter(|(_, is_test)| !**is_test);
        for (comment, _) in comments {
            let words = words(comment);
            self.words += words.len();
            self.vague += vague_in(&words);
        }
        for (line, text) in doc_beginnings(source).filter(|(line, _)| !source.is_test[line - 1]) {
            let _ = line;
            self.docs += 1;
            self.empty_beginnings += usize::from(empty_beginning(&text).is_some());
        }
        for (line, code) in source.product_code() {
            let Some((name, is_public)) = defined_type(code) else { continue };
            // Former definitions are kept for other programs only.
            if source.path.contains("/deprecated/") {
                continue;
            }
            let path = source.path.clone();
            self.types.entry(name.into()).or_default().push(Definition { path, line, is_public });
        }
    }

    fn repeated(&self) -> usize {
        self.types.values().filter(|definitions| definitions.len() > 1).count()
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let share = |part: usize, of: usize, scale: f64| scale * part as f64 / of.max(1) as f64;
        write!(
            f,
            "language: {:.1} vague words in 1,000 of comment, {:.1} % of docs begin with one, \
             {} of {} type names defined more than once",
            share(self.vague, self.words, 1_000.0),
            share(self.empty_beginnings, self.docs, 100.0),
            self.repeated(),
            self.types.len()
        )
    }
}

/// Checks beginnings of docs and private words in every source, and the figures as a whole.
pub(crate) fn check(repo: &Repo) -> Vec<Finding> {
    let mut findings: Vec<Finding> = repo.sources().iter().flat_map(check_comments).collect();
    let figures = Figures::of(repo);
    findings.extend(shared_public_names(&figures));
    if figures.vague * 1_000 > figures.words * VAGUE_PER_THOUSAND_MAX
        || figures.repeated() > REPEATED_NAMES_MAX
    {
        findings.push(Finding::new(
            "crates",
            1,
            figures.to_string(),
            format!(
                "at most {VAGUE_PER_THOUSAND_MAX} vague words ({}), and {REPEATED_NAMES_MAX} names",
                VAGUE.join(", ")
            ),
        ));
    }
    findings
}

fn check_comments(source: &Source) -> Vec<Finding> {
    let beginnings = doc_beginnings(source).filter_map(|(line, text)| {
        let word = empty_beginning(&text)?;
        Some(Finding::new(
            &source.path,
            line,
            format!("a doc comment begins with \"{word}\""),
            "begin with a noun or a verb: \"Returns ...\", \"Cache of ...\"",
        ))
    });
    let private = source.comments.iter().enumerate().flat_map(|(position, comment)| {
        let comment = comment.to_lowercase();
        PRIVATE_WORDS
            .iter()
            .filter(|(word, _)| find_word(&comment, word).is_some())
            .map(|(word, term)| {
                let wrong = format!("\"{word}\" is a word of our own");
                Finding::new(&source.path, position + 1, wrong, format!("\"{term}\""))
            })
            .collect::<Vec<_>>()
    });
    beginnings.chain(private).collect()
}

/// Public types of different crates that share a name, reported at every place but the first.
fn shared_public_names(figures: &Figures) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, definitions) in &figures.types {
        let public: Vec<&Definition> = definitions.iter().filter(|it| it.is_public).collect();
        let crates: BTreeSet<_> =
            public.iter().filter_map(|it| it.path.split('/').nth(1)).collect();
        let is_allowed =
            [&IDIOMS[..], &PUBLISHED].iter().any(|names| names.contains(&name.as_str()));
        if crates.len() < 2 || is_allowed {
            continue;
        }
        for other in &public[1..] {
            findings.push(Finding::new(
                &other.path,
                other.line,
                format!("{name} is a public type of {} as well", public[0].path),
                "use that one, or a name that says the difference",
            ));
        }
    }
    findings
}

/// The first line of each block of doc comments, with its number from 1.
fn doc_beginnings(source: &Source) -> impl Iterator<Item = (usize, String)> + '_ {
    let marker = |line: &str| {
        let line = line.trim_start();
        ["///", "//!"].into_iter().find(|marker| line.starts_with(marker))
    };
    let mut before = None;
    source.comments.iter().enumerate().filter_map(move |(position, line)| {
        let is_first = marker(line).is_some() && marker(line) != before;
        before = marker(line);
        is_first.then(|| (position + 1, line.trim_start()[3..].trim().to_owned()))
    })
}

/// The word at the beginning of a doc comment, if it says nothing.
fn empty_beginning(text: &str) -> Option<&'static str> {
    let text = text.trim_start_matches(|c: char| !c.is_alphanumeric()).to_lowercase();
    let begins = |word: &&&str| {
        text.strip_prefix(**word).is_some_and(|rest| {
            !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_' || c == '\'')
        })
    };
    VAGUE.iter().chain(&EMPTY_BEGINNINGS).find(begins).copied()
}

fn words(comment: &str) -> Vec<String> {
    comment
        .split(|c: char| !c.is_alphabetic() && c != '\'')
        .filter(|word| !word.is_empty())
        .map(str::to_lowercase)
        .collect()
}

fn vague_in(words: &[String]) -> usize {
    let single = words.iter().filter(|word| VAGUE.contains(&word.as_str())).count();
    let pairs = words.windows(2).filter(|pair| VAGUE.contains(&pair.join(" ").as_str())).count();
    single + pairs
}

/// The type that a line of code defines, and whether other crates see it.
fn defined_type(code: &str) -> Option<(&str, bool)> {
    let (is_public, rest) = match code.strip_prefix("pub") {
        Some(rest) => match rest.strip_prefix('(') {
            Some(inner) => (false, inner.split_once(") ")?.1),
            None => (true, rest.strip_prefix(' ')?),
        },
        None => (false, code),
    };
    let name = ["struct ", "enum ", "trait ", "type "]
        .into_iter()
        .find_map(|keyword| rest.strip_prefix(keyword))?;
    let end = name.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(name.len());
    Some((&name[..end], is_public))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(text: &str) -> Vec<String> {
        let repo = Repo::of(&[("crates/a/src/lib.rs", text)]);
        check(&repo).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_doc_comment_begins_with_a_noun_or_a_verb() {
        assert!(findings("/// Cache of blocks, and it\n/// is small.\nfn a() {}\n").is_empty());
        assert!(findings("/// Items that follow.\n/// Its end.\nfn a() {}\n").is_empty());
        for empty in ["What waits.", "Whether it waits.", "[`It`] waits.", "Nothing."] {
            let found = findings(&format!("fn a() {{}}\n/// {empty}\nfn b() {{}}\n"));
            assert!(
                found.iter().any(|it| it.starts_with("crates/a/src/lib.rs:2: a doc")),
                "{empty}"
            );
        }
        // An ordinary comment may explain with any words.
        assert!(findings("// When it waits.\nfn a() {}\n").is_empty());
    }

    #[test]
    fn a_word_of_our_own_is_refused_in_any_comment() {
        let found = findings("fn a() {} // The region lies down.\n");
        assert_eq!(found.len(), 1);
        assert!(found[0].contains("hibernates"), "{found:?}");
        assert!(findings("fn crew() {} // Its crews.\n").is_empty());
    }

    #[test]
    fn a_public_name_belongs_to_one_crate() {
        let shared = |first: &str, second: &str| {
            let repo = Repo::of(&[("crates/a/src/lib.rs", first), ("crates/b/src/x.rs", second)]);
            check(&repo).len()
        };
        assert_eq!(shared("pub struct Step;\n", "pub enum Step<T> {}\n"), 1);
        assert_eq!(shared("pub struct Step;\n", "pub(crate) enum Step {}\n"), 0);
        assert_eq!(shared("pub struct Step;\n", "pub use kiva_a::Step;\n"), 0);
        assert_eq!(shared("pub enum Error {}\n", "pub enum Error {}\n"), 0);
    }

    #[test]
    fn vague_words_are_counted_outside_of_tests() {
        let text =
            "// Somebody waits for no one.\n#[cfg(test)]\nmod tests {\n    // who, what\n}\n";
        let repo = Repo::of(&[("crates/a/src/lib.rs", text)]);
        let figures = Figures::of(&repo);
        assert_eq!((figures.words, figures.vague), (5, 2));
        assert_eq!(check(&repo).len(), 1);
    }
}
