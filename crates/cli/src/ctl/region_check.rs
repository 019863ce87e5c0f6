//! `kiva ctl region check`: consistency check of replicas.

use kiva_base::RegionId;
use kiva_client::Client;
use kiva_client::consistency_check::{
    ColumnFamilyDigest, Comparison, ComparisonVerdict, ReplicaAnswer, ReplicaDigest,
};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table, note, thousands};
use serde_json::{Value, json};

use super::region::{peer_object, role};

/// Compares the replicas of some regions and prints the result. Exits with status 1 if replicas
/// differ, and 3 if some could not be compared.
pub(super) async fn run(
    client: &Client,
    regions: &[RegionId],
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let mut table =
        Table::new(&["region", "store", "peer", "applied", "keys", "bytes", "checksum", "result"]);
    let mut different = Vec::new();
    let mut undecided = Vec::new();
    for id in regions {
        let Some(comparison) = client.compare_replicas(*id).await? else {
            if regions.len() > 1 {
                note(&format!("region {id} has been merged meanwhile"));
                continue;
            }
            return Err(CliError::refused(format!("no region has the id {id}")));
        };
        match &comparison.verdict {
            ComparisonVerdict::Same => {}
            ComparisonVerdict::Different(_) => different.push(id.to_string()),
            ComparisonVerdict::Incomplete | ComparisonVerdict::Moving => {
                undecided.push(id.to_string())
            }
        }
        if out.is_json() {
            out.object(&object(&comparison))?;
            continue;
        }
        for answer in &comparison.answers {
            table.row(row(&comparison, answer));
        }
    }
    out.table(&table)?;
    if !different.is_empty() {
        let regions = different.join(", ");
        return Err(CliError::refused(format!("replicas differ: region {regions}")).with_hint(
            "the check does not show which replica is correct; clients read the leader. Stop a \
             store that differs, keep its directory for `kiva ctl data inspect`, and replace its \
             peer with `kiva ctl region remove-peer`",
        ));
    }
    if !undecided.is_empty() {
        let regions = undecided.join(", ");
        let message = format!("not all replicas could be compared: region {regions}");
        return Err(CliError::new(ExitStatus::Unreachable, message).with_hint(
            "replicas are compared at the same log entry: retry with a lower write load and all \
             stores up, or set a longer --timeout",
        ));
    }
    Ok(ExitStatus::Done)
}

fn row(comparison: &Comparison, answer: &ReplicaAnswer) -> [String; 8] {
    let peer = format!("{}{}", answer.peer.id, role(&answer.peer));
    let region = comparison.region.to_string();
    let store = answer.peer.store.to_string();
    let digest = match &answer.digest {
        Ok(digest) => digest,
        Err(error) => {
            let none = String::new;
            return [region, store, peer, none(), none(), none(), none(), error.clone()];
        }
    };
    let sum = |of: fn(&ColumnFamilyDigest) -> u64| thousands(digest.families.iter().map(of).sum());
    let (term, index) = digest.applied;
    let keys = sum(|family| family.pairs);
    let bytes = sum(|family| family.bytes);
    let result = result(comparison, answer, digest);
    [region, store, peer, format!("{term}/{index}"), keys, bytes, combined_hash(digest), result]
}

/// Combines the checksums of all column families into one number.
fn combined_hash(digest: &ReplicaDigest) -> String {
    let combined = digest.families.iter();
    let combined = combined.fold(0_u64, |combined, family| combined.rotate_left(21) ^ family.hash);
    format!("{combined:016x}")
}

/// Result for one replica.
fn result(comparison: &Comparison, answer: &ReplicaAnswer, digest: &ReplicaDigest) -> String {
    let first = comparison.answers.iter().find_map(|one| one.digest.as_ref().ok());
    match (&comparison.verdict, first) {
        (ComparisonVerdict::Moving, _) => "moving".to_owned(),
        (ComparisonVerdict::Different(stores), Some(first))
            if stores.contains(&answer.peer.store) =>
        {
            format!("DIFFERS in {}", difference(first, digest))
        }
        _ if Some(answer.peer.id) == comparison.leader.map(|leader| leader.id) => {
            "leader".to_owned()
        }
        _ => "same".to_owned(),
    }
}

/// Lists the differences between two replicas at the same applied entry.
fn difference(one: &ReplicaDigest, other: &ReplicaDigest) -> String {
    let pairs = one.families.iter().zip(&other.families);
    let families = pairs.filter(|(one, other)| one != other).map(|(one, _)| one.family.as_str());
    let mut parts: Vec<_> = families.collect();
    if one.region != other.region {
        parts.push("range or peers");
    }
    parts.join(", ")
}

fn object(comparison: &Comparison) -> Value {
    let answers = comparison.answers.iter().map(|answer| {
        let mut object = json!({ "peer": peer_object(&answer.peer) });
        match &answer.digest {
            Ok(digest) => {
                let families = digest.families.iter().map(|family| {
                    json!({
                        "family": family.family,
                        "keys": family.pairs,
                        "bytes": family.bytes,
                        "hash": format!("{:016x}", family.hash),
                    })
                });
                let (term, index) = digest.applied;
                object["applied"] = json!({ "term": term.0, "index": index });
                object["families"] = families.collect();
            }
            Err(error) => object["error"] = json!(error),
        }
        object
    });
    let (verdict, differing) = match &comparison.verdict {
        ComparisonVerdict::Same => ("same", Vec::new()),
        ComparisonVerdict::Different(stores) => {
            ("different", stores.iter().map(|id| id.get()).collect())
        }
        ComparisonVerdict::Incomplete => ("incomplete", Vec::new()),
        ComparisonVerdict::Moving => ("moving", Vec::new()),
    };
    json!({
        "region": comparison.region.get(),
        "leader": comparison.leader.as_ref().map(peer_object),
        "verdict": verdict,
        "differing_stores": differing,
        "replicas": answers.collect::<Vec<_>>(),
    })
}
