//! The status page.
//!
//! The server sends it complete, so it works without script; the script only fetches it again. It
//! has no inline style or script, and needs nothing from another host. The template escapes all
//! text.

mod charts;

use maud::{DOCTYPE, Markup, html};

use crate::document::{LinkMatrix, LinkState, StatusDocument, StatusMessage};
use crate::tables::{self, StatusTable};
use crate::units;

/// Path of the document as JSON.
pub const JSON_PATH: &str = "/kiva/v1/status";
/// Path of all events as JSON.
pub const EVENTS_PATH: &str = "/kiva/v1/events";
/// Path of [`STYLE`].
pub const STYLE_PATH: &str = "/dashboard/page.css";
/// Path of [`SCRIPT`].
pub const SCRIPT_PATH: &str = "/dashboard/page.js";
/// Style sheet of the page.
pub const STYLE: &str = include_str!("page/page.css");
/// Script of the page.
pub const SCRIPT: &str = include_str!("page/page.js");
/// Content security policy that the page works with.
pub const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; \
    connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Columns whose cells get a colour by their text.
const STATE_COLUMNS: [&str; 3] = ["state", "can stop", "can be lost"];
/// Columns whose cells may take several lines.
const LONG_COLUMNS: [&str; 2] = ["labels", "event"];

/// Returns the HTML of a document.
pub fn render(status: &StatusDocument) -> String {
    let health = tables::name(status.health);
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "Kiva: " (health) }
                link rel="icon" href="data:,";
                link rel="stylesheet" href=(STYLE_PATH);
                script src=(SCRIPT_PATH) defer {}
            }
            body {
                header {
                    p.brand { "Kiva " span { "cluster " (status.cluster_id) } }
                    p {
                        span #time { (units::time(status.time_ms)) } " · "
                        a href=(JSON_PATH) { "JSON" }
                    }
                    p #connection role="status" {}
                }
                main {
                    section.summary.(health) {
                        h1 { (status.summary) }
                        @if !status.messages.is_empty() {
                            ul { @for it in &status.messages { (message(it)) } }
                        }
                    }
                    @if status.limited_by.is_some() {
                        (cluster(status))
                    } @else {
                        (table(tables::members(status)))
                        (table(tables::events(&status.events)))
                    }
                    div.pair {
                        (table(tables::backups(status)))
                        (table(tables::gc_barriers(status)))
                    }
                }
            }
        }
    };
    page.into_string()
}

/// Renders the parts that only a leader knows.
fn cluster(status: &StatusDocument) -> Markup {
    html! {
        div.cards {
            section {
                h2 { "Load" }
                p.lead { (tables::load(status)) }
                (charts::curves(&status.history))
            }
            section {
                h2 { "Limited by" }
                p.lead { @if let Some(it) = &status.limited_by { (it.text) } }
                @if !status.stages.is_empty() {
                    p.hint { "Time by stage in the last minute" }
                    (charts::bars(status.stages.iter().map(|it| {
                        (it.stage.replace('_', " "), it.percent, format!("{} %", it.percent))
                    }), 100))
                }
            }
            section {
                h2 { "Data" }
                p.lead { (tables::data(status)) }
                (largest_stores(status))
            }
            section {
                h2 { "Moving" }
                p.lead { (tables::moving(status)) }
            }
        }
        (table(tables::members(status)))
        (table(tables::stores(status)))
        (table(tables::failure_domains(status)))
        div.pair { @for matrix in &status.links { (links(matrix)) } }
        (table(tables::events(&status.events)))
        (table(tables::engines(status)))
        (table(tables::operators(status)))
        @if !status.heat.rows.is_empty() {
            section { h2 { "Load by key range" } (charts::heat(&status.heat)) }
        }
        (table(tables::hot_regions(status)))
        div.pair {
            (table(tables::slow_commands(status)))
            (table(tables::finished_operators(status)))
        }
    }
}

fn largest_stores(status: &StatusDocument) -> Markup {
    let mut stores = Vec::from_iter(status.stores.iter().map(|it| (it.size_bytes, it.id)));
    stores.sort_by_key(|(size, id)| (std::cmp::Reverse(*size), *id));
    let bar = |(size, id): &(u64, u64)| (format!("store {id}"), *size, units::bytes(*size));
    charts::bars(stores.iter().take(6).map(bar), stores.first().map_or(0, |it| it.0))
}

/// Renders links, with a row for the probes of each node.
fn links(matrix: &LinkMatrix) -> Markup {
    // Names are a kind, a space and the rest.
    let names = Vec::from_iter(matrix.nodes.iter().filter_map(|it| it.split_once(' ')));
    let kind = names.first().map_or("node", |(kind, _)| kind);
    let title = format!("Links between {kind}s");
    let cell = |state: &LinkState| match state {
        LinkState::Unused => "·".into(),
        LinkState::Unknown => "?".into(),
        state => tables::name(state),
    };
    html! {
        section {
            h2 { (title) }
            div.scroll id={ "links-" (kind) } tabindex="0" role="region" aria-label=(title) {
                table {
                    thead { tr {
                        th scope="col" { "from \\ to" }
                        @for (_, name) in &names { th scope="col" { (name) } }
                    } }
                    tbody {
                        @for ((_, name), row) in names.iter().zip(&matrix.rows) {
                            tr {
                                th scope="row" { (name) }
                                @for it in row.iter().map(cell) { td data-state=(it) { (it) } }
                            }
                        }
                    }
                }
            }
            @if matrix.omitted > 0 { p.hint { (units::plural(matrix.omitted, kind)) " not shown" } }
        }
    }
}

/// Renders a message, with what its advice has between backticks as code.
fn message(message: &StatusMessage) -> Markup {
    html! {
        li.(message.severity.name()) {
            strong { (message.severity.name()) } " " (message.text) " "
            span.hint {
                @for (position, part) in message.advice.split('`').enumerate() {
                    @if position % 2 == 1 { code { (part) } } @else { (part) }
                }
            }
        }
    }
}

/// Renders a table, unless it is empty. A wide one scrolls by itself, also by keyboard.
fn table(table: StatusTable) -> Markup {
    let id = table.title.to_lowercase().replace(' ', "-");
    html! {
        @if !table.rows.is_empty() {
            section {
                h2 { (table.title) }
                div.scroll id=(id) tabindex="0" role="region" aria-label=(table.title) {
                    table {
                        thead { tr { @for name in table.header { th scope="col" { (name) } } } }
                        tbody {
                            @for row in &table.rows {
                                tr {
                                    th scope="row" { (row[0]) }
                                    @for (cell, name) in row.iter().zip(table.header).skip(1) {
                                        @let state = STATE_COLUMNS.contains(name).then_some(cell);
                                        @let wrap = LONG_COLUMNS.contains(name).then_some("wrap");
                                        td class=[wrap] data-state=[state] { (cell) }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}
