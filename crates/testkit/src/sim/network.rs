//! Simulated network: messages in flight between hosts.
//!
//! A message arrives after the latency of its link, in the order it was sent, unless the link
//! drops, duplicates, delays or reorders it. A delay may exceed an election timeout. Traffic from
//! one host to another can be blocked, in one direction or both. Messages in flight on a blocked
//! link are lost or delayed, as in the buffers of a connection that is still open.
//!
//! A link has two [lanes](Lane), each with an order of its own. The bulk lane of a degraded link
//! stalls now and then, while the other one goes on.
//!
//! Messages may have any type; the network never inspects them. The seed decides the order of two
//! that are due at the same time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use kiva_base::Moment;
use kiva_raftstore::transport::Lane;

use super::{Host, Probability, SimRng};

/// Latency of a link, and the probabilities that it loses, duplicates, reorders or delays messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LinkConditions {
    /// Time that a message normally takes.
    pub latency: Range<Duration>,
    /// Probability that a message is lost.
    pub loss: Probability,
    /// Probability that a message is delivered twice, each copy with its own latency.
    pub duplication: Probability,
    /// Probability that a message may overtake earlier ones.
    pub reordering: Probability,
    /// Probability that a message is delayed by `delay`.
    pub delay_probability: Probability,
    /// Range of the extra delay.
    pub delay: Range<Duration>,
    /// Probability that a message is delayed by `long_delay`: longer than an election, or than the
    /// life of the sending process.
    pub long_delay_probability: Probability,
    /// Range of the long delay.
    pub long_delay: Range<Duration>,
    /// Probability that a message stalls the bulk lane for `stall`, and so all messages behind it.
    pub stall_probability: Probability,
    /// Range of such a stall.
    pub stall: Range<Duration>,
}

impl LinkConditions {
    /// Healthy link: loopback or one rack.
    pub const GOOD: Self = Self {
        latency: Duration::from_micros(100)..Duration::from_micros(600),
        loss: Probability::NEVER,
        duplication: Probability::NEVER,
        reordering: Probability::NEVER,
        delay_probability: Probability::NEVER,
        delay: Duration::from_millis(5)..Duration::from_millis(300),
        long_delay_probability: Probability::NEVER,
        long_delay: Duration::from_secs(1)..Duration::from_secs(20),
        stall_probability: Probability::NEVER,
        stall: Duration::from_millis(50)..Duration::from_millis(1_500),
    };

    /// Degraded link: every fault occurs now and then.
    pub const POOR: Self = Self {
        loss: Probability::percent(3),
        duplication: Probability::percent(3),
        reordering: Probability::percent(10),
        delay_probability: Probability::percent(5),
        long_delay_probability: Probability::per_million(3_000),
        stall_probability: Probability::per_million(5_000),
        ..Self::GOOD
    };

    /// Degraded link on which some messages arrive up to minutes late, when their senders have
    /// forgotten them.
    pub const LONG_DELAYS: Self = Self {
        long_delay_probability: Probability::percent(1),
        long_delay: Duration::from_secs(1)..Duration::from_secs(180),
        ..Self::POOR
    };

    /// Degraded link that loses one message in ten, as the "unreliable" test scenarios ask.
    pub const LOSSY: Self = Self { loss: Probability::percent(10), ..Self::POOR };
}

/// Message that has reached its destination.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delivery<M> {
    /// Sender.
    pub from: Host,
    /// Receiver.
    pub to: Host,
    /// Time at which the message was sent.
    pub sent_at: Moment,
    /// Payload.
    pub message: M,
}

/// Counters of a simulated network.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MessageCounts {
    /// Messages sent.
    pub sent: u64,
    /// Messages delivered, duplicates included.
    pub delivered: u64,
    /// Messages lost at random or on a blocked link.
    pub lost: u64,
    /// Messages duplicated.
    pub duplicated: u64,
    /// Messages delayed.
    pub delayed: u64,
    /// Messages allowed to overtake earlier ones.
    pub reordered: u64,
    /// Stalls of a bulk lane.
    pub stalls: u64,
}

/// Simulated network; see the module documentation.
///
/// Invariants:
/// - No message is delivered over a blocked link.
/// - Messages of one lane that are neither reordered nor delayed keep their order.
pub struct SimNetwork<M> {
    rng: SimRng,
    default_conditions: LinkConditions,
    blocked: BTreeSet<(Host, Host)>,
    /// Messages by due time, then by a random tie-breaker, then by sequence number.
    in_flight: BTreeMap<(Moment, u64, u64), Delivery<M>>,
    /// Due time of the last message that keeps its order, per link and lane.
    last_in_order: BTreeMap<(Host, Host, Lane), Moment>,
    enqueued: u64,
    counts: MessageCounts,
}

impl<M: Clone> SimNetwork<M> {
    /// Creates an empty network; all links have the default conditions.
    pub fn new(rng: SimRng, default_conditions: LinkConditions) -> Self {
        Self {
            rng,
            default_conditions,
            blocked: BTreeSet::new(),
            in_flight: BTreeMap::new(),
            last_in_order: BTreeMap::new(),
            enqueued: 0,
            counts: MessageCounts::default(),
        }
    }

    /// Changes all links.
    pub fn set_default_conditions(&mut self, link: LinkConditions) {
        self.default_conditions = link;
    }

    /// Blocks traffic from `from` to `to`. The other direction is unchanged.
    pub fn block(&mut self, from: Host, to: Host) {
        self.blocked.insert((from, to));
    }

    /// Blocks traffic between the two groups, in both directions.
    pub fn partition(&mut self, one: &[Host], other: &[Host]) {
        for &a in one {
            for &b in other {
                self.block(a, b);
                self.block(b, a);
            }
        }
    }

    /// Blocks or unblocks traffic between two hosts, in both directions.
    pub fn set_cut(&mut self, one: Host, other: Host, is_cut: bool) {
        for link in [(one, other), (other, one)] {
            if is_cut {
                self.blocked.insert(link);
            } else {
                self.blocked.remove(&link);
            }
        }
    }

    /// Unblocks all links.
    pub fn heal(&mut self) {
        self.blocked.clear();
    }

    /// Returns true when traffic from `from` to `to` is blocked.
    pub fn is_blocked(&self, from: Host, to: Host) -> bool {
        self.blocked.contains(&(from, to))
    }

    /// Sends a message in the lane that never stalls.
    pub fn send(&mut self, now: Moment, from: Host, to: Host, message: M) {
        self.send_in(Lane::Control, now, (from, to), message);
    }

    /// Sends a message in a lane of the link from one host to another.
    pub fn send_in(&mut self, lane: Lane, now: Moment, (from, to): (Host, Host), message: M) {
        self.counts.sent += 1;
        let link = self.default_conditions.clone();
        // Drawn in any case, so that blocking a link does not change later draws.
        let is_lost = self.rng.happens(link.loss);
        let is_duplicated = self.rng.happens(link.duplication);
        if is_lost || self.is_blocked(from, to) {
            self.counts.lost += 1;
            return;
        }
        if lane == Lane::Bulk && self.rng.happens(link.stall_probability) {
            self.counts.stalls += 1;
            let last = self.last_in_order.entry((from, to, lane)).or_default();
            *last = (*last).max(now + self.rng.duration(&link.stall));
        }
        let delivery = Delivery { from, to, sent_at: now, message };
        if is_duplicated {
            self.counts.duplicated += 1;
            self.schedule(now, &link, lane, delivery.clone());
        }
        self.schedule(now, &link, lane, delivery);
    }

    /// Draws the time that a message takes on a connection that repeats lost packets.
    pub fn stream_delay(&mut self) -> Duration {
        let link = &self.default_conditions;
        let range = if self.rng.happens(link.long_delay_probability) {
            &link.long_delay
        } else if self.rng.happens(link.loss) || self.rng.happens(link.delay_probability) {
            &link.delay
        } else {
            &link.latency
        };
        self.rng.duration(range)
    }

    fn schedule(&mut self, now: Moment, link: &LinkConditions, lane: Lane, delivery: Delivery<M>) {
        let mut due = now + self.rng.duration(&link.latency);
        let is_late = self.rng.happens(link.delay_probability);
        let is_very_late = self.rng.happens(link.long_delay_probability);
        if is_late || is_very_late {
            let delay = if is_very_late { &link.long_delay } else { &link.delay };
            due = due + self.rng.duration(delay);
            self.counts.delayed += 1;
        } else if self.rng.happens(link.reordering) {
            self.counts.reordered += 1;
        } else {
            let last = self.last_in_order.entry((delivery.from, delivery.to, lane)).or_default();
            // An extra nanosecond keeps the random tie-breaker from reordering messages of one
            // link.
            due = due.max(*last + Duration::from_nanos(1));
            *last = due;
        }
        self.enqueue(due, delivery);
    }

    fn enqueue(&mut self, due: Moment, delivery: Delivery<M>) {
        self.enqueued += 1;
        let tie_breaker = self.rng.next_u64();
        self.in_flight.insert((due, tie_breaker, self.enqueued), delivery);
    }

    /// Returns the time at which the next message is due.
    pub fn next_at(&self) -> Option<Moment> {
        self.in_flight.first_key_value().map(|((due, ..), _)| *due)
    }

    /// Delivers the next message that is due by `now`.
    pub fn deliver(&mut self, now: Moment) -> Option<Delivery<M>> {
        while let Some(entry) = self.in_flight.first_entry() {
            if entry.key().0 > now {
                return None;
            }
            let delivery = entry.remove();
            if !self.is_blocked(delivery.from, delivery.to) {
                self.counts.delivered += 1;
                return Some(delivery);
            }
            // The message stays in the buffers of a connection that is still open, or is lost with
            // it.
            if self.rng.happens(Probability::percent(50)) {
                let delay = self.default_conditions.delay.clone();
                let pause = self.rng.duration(&delay).max(Duration::from_millis(1));
                self.counts.delayed += 1;
                self.enqueue(now + pause, delivery);
            } else {
                self.counts.lost += 1;
            }
        }
        None
    }

    /// Drops the messages on their way to a crashed host over open connections. Messages it has
    /// sent still arrive.
    pub fn drop_messages_to(&mut self, host: Host) {
        let before = self.in_flight.len();
        self.in_flight.retain(|_, delivery| delivery.to != host);
        self.counts.lost += (before - self.in_flight.len()) as u64;
    }

    /// Returns the due time of the last message in flight.
    pub fn last_at(&self) -> Option<Moment> {
        self.in_flight.last_key_value().map(|((due, ..), _)| *due)
    }

    /// Returns the number of messages in flight.
    pub fn count(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns the counters.
    pub fn counts(&self) -> MessageCounts {
        self.counts
    }
}

/// Splits hosts into two random groups, either of which may be empty, for one phase of a rolling
/// partition.
pub fn random_partition(rng: &mut SimRng, hosts: &[Host]) -> (Vec<Host>, Vec<Host>) {
    hosts.iter().partition(|_| rng.happens(Probability::percent(50)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment::after_start(Duration::from_millis(ms))
    }

    fn hosts() -> (Host, Host, Host) {
        (Host::store(1), Host::store(2), Host::store(3))
    }

    fn deliver_all<M: Clone>(network: &mut SimNetwork<M>, until: Moment) -> Vec<M> {
        std::iter::from_fn(|| network.deliver(until)).map(|delivery| delivery.message).collect()
    }

    #[test]
    fn a_good_link_delivers_each_message_once_and_in_order() {
        let (a, b, _) = hosts();
        let mut network = SimNetwork::new(SimRng::from_seed(1), LinkConditions::GOOD);
        for number in 0..1_000 {
            network.send(at(number / 100), a, b, number);
        }
        assert_eq!(network.deliver(at(0)), None, "no message arrives before its latency");
        assert!(deliver_all(&mut network, at(20)).into_iter().eq(0..1_000));
        assert_eq!(network.count(), 0);
    }

    #[test]
    fn a_stalled_bulk_lane_keeps_its_order_and_is_overtaken() {
        let (a, b, _) = hosts();
        let stall_probability = Probability::percent(100);
        let link = LinkConditions { stall_probability, ..LinkConditions::GOOD };
        let mut network = SimNetwork::new(SimRng::from_seed(1), link);
        for number in 1..=20 {
            network.send_in(Lane::Bulk, at(0), (a, b), number);
        }
        network.send_in(Lane::Control, at(0), (a, b), 0);
        assert_eq!(deliver_all(&mut network, at(10)), [0]);
        assert!(deliver_all(&mut network, at(2_000)).into_iter().eq(1..=20));
    }

    #[test]
    fn a_poor_link_is_deterministic() {
        let (a, b, _) = hosts();
        let run = |seed| {
            let mut network = SimNetwork::new(SimRng::from_seed(seed), LinkConditions::POOR);
            for number in 0..2_000 {
                network.send(at(number), a, b, number);
            }
            (deliver_all(&mut network, at(1_000_000)), network.counts())
        };
        let (messages, counts) = run(1);
        assert!(!messages.is_sorted());
        assert!((20..200).contains(&counts.lost), "{counts:?}");
        assert!((20..200).contains(&counts.duplicated), "{counts:?}");
        assert!((40..300).contains(&counts.delayed), "{counts:?}");
        assert_eq!(counts.delivered, counts.sent - counts.lost + counts.duplicated);
        assert_eq!(run(1), (messages.clone(), counts));
        assert_ne!(run(2).0, messages);
    }

    #[test]
    fn partitions_block_one_or_both_directions() {
        let (a, b, c) = hosts();
        let mut network = SimNetwork::new(SimRng::from_seed(1), LinkConditions::GOOD);
        network.block(a, b);
        network.send(at(0), a, b, "a to b");
        network.send(at(0), b, a, "b to a");
        assert_eq!(deliver_all(&mut network, at(10)), ["b to a"]);
        network.heal();
        network.partition(&[a], &[b, c]);
        for (from, to) in [(a, b), (b, a), (a, c), (c, a)] {
            network.send(at(10), from, to, "across");
        }
        network.send(at(10), b, c, "b to c");
        assert_eq!(deliver_all(&mut network, at(20)), ["b to c"]);
        network.heal();
        network.send(at(20), a, b, "again");
        assert_eq!(deliver_all(&mut network, at(30)), ["again"]);
    }

    #[test]
    fn a_partition_drops_or_delays_in_flight_messages() {
        let (a, b, _) = hosts();
        let mut network = SimNetwork::new(SimRng::from_seed(1), LinkConditions::GOOD);
        for number in 0..100 {
            network.send(at(0), a, b, number);
        }
        network.block(a, b);
        assert!(deliver_all(&mut network, at(1)).is_empty());
        assert!((20..80).contains(&network.counts().lost), "{:?}", network.counts());
        network.heal();
        let late = deliver_all(&mut network, at(1_000));
        assert_eq!(late.len() as u64, 100 - network.counts().lost);
    }

    #[test]
    fn a_crash_drops_in_flight_messages_to_the_host() {
        let (a, b, _) = hosts();
        let mut network = SimNetwork::new(SimRng::from_seed(1), LinkConditions::GOOD);
        network.send(at(0), a, b, "to b");
        network.send(at(0), b, a, "from b");
        network.drop_messages_to(b);
        assert_eq!(deliver_all(&mut network, at(10)), ["from b"]);
    }
}
