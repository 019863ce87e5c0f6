//! Report of what the seeds have left out.

use clap::ValueEnum;
use kiva_api::commands::COMMANDS;
use kiva_testkit::sim::cluster::{CommandPlace, knobs};
use kiva_testkit::sim::coverage::Coverage;
use kiva_testkit::workload::swarm::SwarmFeature;

/// Prints the pairs of features that never met on one key, the commands that were never sent, and
/// the thresholds that were never crossed.
pub(crate) fn print(coverage: &Coverage) {
    let features = Vec::from_iter(SwarmFeature::value_variants().iter().map(ToString::to_string));
    println!("\nfeatures of swarm that never met on one key:");
    let mut missed = 0;
    for (position, feature) in features.iter().enumerate() {
        let mut others = features[position + 1..].to_vec();
        others.retain(|other| !coverage.have_met(feature, other));
        missed += others.len();
        if !others.is_empty() {
            println!("  {feature:<28} {}", others.join(" "));
        }
    }
    println!("  {missed} of {} pairs", features.len() * (features.len() - 1) / 2);

    println!("\ncommands that were never sent:");
    for method in COMMANDS.iter().map(|it| it.method).filter(|it| !coverage.commands.contains(it)) {
        let place = match CommandPlace::of(method) {
            Some(CommandPlace::SentBy(workload)) => format!("needs seeds of {}", workload.name()),
            Some(CommandPlace::LeftOut(reason)) => reason.into(),
            None => "has neither a workload nor a reason".into(),
        };
        println!("  {method:<28} {place}");
    }

    println!("\nthresholds that were never crossed:");
    for knob in knobs::all().filter(|it| !coverage.thresholds.contains(it)) {
        println!("  {knob:<36} {}", knobs::reason_to_miss(knob).unwrap_or("needs more seeds"));
    }
    println!("  {} of {} were crossed", coverage.thresholds.len(), knobs::all().count());
}
