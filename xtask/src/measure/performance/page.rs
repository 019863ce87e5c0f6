//! Page whose tables are the output of its own commands.
//!
//! Every table belongs to the last code block above it, which has a single `cargo xtask` command.
//! The tables below a command are those that it prints, in the same order. A block without a table
//! is not run, so a new measurement needs a line with `|` as a placeholder.

use anyhow::{Context, Result, ensure};

/// Start of the paragraph that names the binary and the machine.
const SETUP: &str = "**Measured with** ";

/// Paragraphs of a page.
pub(super) struct Page<'a> {
    paragraphs: Vec<&'a str>,
}

impl<'a> Page<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { paragraphs: text.trim_end().split("\n\n").collect() }
    }

    /// Returns the words after `cargo xtask` of each command that has tables.
    pub(super) fn commands(&self) -> Result<Vec<&'a str>> {
        let with_tables = self.parts().filter(|part| part.iter().any(|it| is_table(it)));
        with_tables.map(|part| command(part[0])).collect()
    }

    /// Returns the text with this setup, and with the tables in the output of each command.
    pub(super) fn filled(
        &self,
        setup: &str,
        output_of: impl Fn(&str) -> Result<String>,
    ) -> Result<String> {
        let mut paragraphs = Vec::new();
        for part in self.parts() {
            let mut tables = tables_for(part, &output_of)?.into_iter();
            for paragraph in part {
                paragraphs.push(match paragraph {
                    table if is_table(table) => tables.next().expect("they are counted"),
                    old if old.starts_with(SETUP) => format!("{SETUP}{setup}."),
                    text => (*text).to_owned(),
                });
            }
        }
        Ok(paragraphs.join("\n\n") + "\n")
    }

    /// Splits the paragraphs before each code block.
    fn parts(&self) -> impl Iterator<Item = &[&'a str]> {
        self.paragraphs.chunk_by(|_, next| !next.starts_with("```"))
    }
}

fn is_table(paragraph: &str) -> bool {
    paragraph.starts_with('|')
}

fn command(block: &str) -> Result<&str> {
    let line = block.strip_prefix("```sh\ncargo xtask ").and_then(|it| it.strip_suffix("\n```"));
    line.filter(|line| !line.contains('\n'))
        .with_context(|| format!("no single command writes the table below {block:?}"))
}

/// Returns a new table for each one in a part of the page.
fn tables_for(part: &[&str], output_of: impl Fn(&str) -> Result<String>) -> Result<Vec<String>> {
    let expected = part.iter().filter(|it| is_table(it)).count();
    if expected == 0 {
        return Ok(Vec::new());
    }
    let command = command(part[0])?;
    let tables = tables_in(&output_of(command).with_context(|| format!("`{command}`"))?);
    let found = tables.len();
    ensure!(found == expected, "`{command}` prints {found} tables, and the page has {expected}");
    Ok(tables)
}

/// Returns the tables of an output, without their padding and the notes between their rows.
fn tables_in(output: &str) -> Vec<String> {
    let unpadded = |row: &str| {
        let words = Vec::from_iter(row.split_whitespace());
        words.join(" ")
    };
    let rows = Vec::from_iter(output.lines().filter(|line| is_table(line)).map(unpadded));
    let is_head = |at: &usize| rows.get(at + 1).is_some_and(|next| next.starts_with("|---"));
    let bounds = Vec::from_iter((0..rows.len()).filter(is_head).chain([rows.len()]));
    bounds.windows(2).map(|table| rows[table[0]..table[1]].join("\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "\
**Measured with** an old binary.

```sh
cargo xtask performance
```

```sh
cargo xtask scale --busy=
```

| old |
|---|
| 1 |

Text between the tables.

|
";

    const OUTPUT: &str = "\
a title

| case   |  rate |
|---|---:|
| one    |   1/s |
    a note
| two    |       |

| other |
|---|
| 3 |
";

    #[test]
    fn the_tables_below_a_command_are_replaced_and_the_text_stays() {
        let page = Page::new(PAGE);
        assert_eq!(page.commands().unwrap(), ["scale --busy="]);
        let expected = PAGE
            .replace("an old binary", "a new one")
            .replace("\n|\n", "\n| other |\n|---|\n| 3 |\n")
            .replace(
                "| old |\n|---|\n| 1 |",
                "| case | rate |\n|---|---:|\n| one | 1/s |\n| two | |",
            );
        assert_eq!(page.filled("a new one", |_| Ok(OUTPUT.into())).unwrap(), expected);
    }

    #[test]
    fn a_table_that_no_command_writes_is_an_error() {
        let error = |text, output: &str| {
            Page::new(text).filled("", |_| Ok(output.into())).unwrap_err().to_string()
        };
        assert!(error(PAGE, "| a |\n|---|\n").ends_with("prints 1 tables, and the page has 2"));
        assert!(error("By hand:\n\n| a |\n|---|\n", OUTPUT).starts_with("no single command"));
    }
}
