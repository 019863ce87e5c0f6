//! `kiva ctl region tree`: regions in key order, with their sizes as bars.
//!
//! ```text
//! from   size        bytes        region  leader   followers
//! -∞     ██████████  262,144,000  2       store 1  2 3
//! k0412  ███▌        91,750,400   9       store 3  1 2
//! +∞
//! ```

use kiva_client::Client;
use kiva_client::rpc::{RegionDetail, RegionOrder};
use kiva_console::encoding::Encoding;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table, thousands};

use super::region::{DetailLine, bound};
use super::scan::note_limit;

/// Length of the longest bar, in characters.
const BAR_SIZE: u64 = 24;

/// Prints the first `limit` regions.
pub(super) async fn run(
    client: &Client,
    limit: usize,
    encoding: Encoding,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let regions = client.scheduler().list_regions(RegionOrder::Key, None, limit).await?;
    note_limit(regions.len(), limit);
    if out.is_json() {
        regions.iter().try_for_each(|found| out.object(&DetailLine(found)))?;
        return Ok(ExitStatus::Done);
    }
    let largest = regions.iter().map(|found| found.size_bytes).max().unwrap_or(0);
    let mut table = Table::new(&["from", "size", "bytes", "region", "leader", "followers"]);
    let mut next = bytes::Bytes::new();
    for (position, found) in regions.iter().enumerate() {
        let range = &found.info.region.range;
        if position > 0 && *range.start() != next {
            // Gap for regions whose leader has not reported yet.
            table.row([bound(&next, "-∞", encoding), "?".to_owned()]);
        }
        next = range.end().clone();
        table.row(row(found, largest, encoding));
    }
    table.row([bound(&next, "+∞", encoding)]);
    out.table(&table)?;
    Ok(ExitStatus::Done)
}

fn row(found: &RegionDetail, largest: u64, encoding: Encoding) -> [String; 6] {
    let region = &found.info.region;
    let leader = found.info.leader.map(|leader| leader.store);
    let followers = region.peers.iter().map(|peer| peer.store).filter(|it| Some(*it) != leader);
    let followers: Vec<_> = followers.map(|store| store.to_string()).collect();
    [
        bound(region.range.start(), "-∞", encoding),
        bar(found.size_bytes, largest),
        thousands(found.size_bytes),
        region.id.to_string(),
        leader.map_or_else(|| "none".to_owned(), |store| format!("store {store}")),
        followers.join(" "),
    ]
}

/// Returns a bar proportional to `size`, with a precision of an eighth of a character.
fn bar(size: u64, largest: u64) -> String {
    const PARTS: [char; 8] = [' ', '▏', '▎', '▍', '▌', '▋', '▊', '▉'];
    let eighths = u128::from(size) * u128::from(BAR_SIZE) * 8 / u128::from(largest.max(1));
    let whole = eighths as usize / 8;
    let part = eighths as usize % 8;
    let mut bar = "█".repeat(whole);
    if part > 0 || whole == 0 {
        bar.push(PARTS[part.max(1)]);
    }
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_region_fills_the_bar_and_the_smallest_is_visible() {
        assert_eq!(bar(300, 300), "█".repeat(24));
        assert_eq!(bar(75, 300), "█".repeat(6));
        assert_eq!(bar(81, 300), "██████▍");
        assert_eq!((bar(1, 300).as_str(), bar(0, 0).as_str()), ("▏", "▏"));
    }
}
