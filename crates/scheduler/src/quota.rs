//! Quotas of resource groups: the rate of a group is shared by the clients that use it.
//!
//! Every client has a token bucket of its own, which the scheduler refills for one period at a
//! time. A client gets what the others do not use, and at least an equal share. So the rate of the
//! group can be exceeded for one period, after a client has raised its demand.
//!
//! The shares are kept in memory: a new leader learns them from the requests of the next period.

use std::collections::BTreeMap;
use std::time::Duration;

use kiva_base::Moment;

use crate::limits::{QUOTA_CLIENT_TTL, QUOTA_CLIENTS_MAX, QUOTA_PERIOD};

/// Request units that were used.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Consumption {
    /// Units of reads.
    pub read: f64,
    /// Units of writes.
    pub written: f64,
}

/// Request of a client for the next period.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct TokenRequest {
    /// Id of the client.
    pub client: u64,
    /// Tokens that it expects to need.
    pub tokens: f64,
    /// Length of the period.
    pub period: Duration,
    /// Consumption since its last request.
    pub consumed: Consumption,
}

/// Tokens that a client adds to its bucket evenly over a period, together with the rest of its
/// previous grant.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct TokenGrant {
    /// Number of tokens.
    pub tokens: f64,
    /// Length of the period.
    pub period: Duration,
    /// Share of the client in the group's rate, from 0 to 1.
    pub share: f64,
}

/// Clients and consumption of one resource group.
#[derive(Debug, Default)]
pub struct Quota {
    clients: BTreeMap<u64, Allotment>,
    consumed: Consumption,
}

/// Last grant of a client. Rates are in tokens per second.
#[derive(Clone, Copy, Debug)]
struct Allotment {
    at: Moment,
    period: Duration,
    rate: f64,
    demand: f64,
}

impl Quota {
    /// Returns the consumption that clients have reported.
    pub fn consumed(&self) -> Consumption {
        self.consumed
    }

    /// Adds consumption that a client reports.
    pub fn consume(&mut self, consumed: Consumption) {
        self.consumed.read += amount(consumed.read);
        self.consumed.written += amount(consumed.written);
    }

    /// Grants a client its part of `group_rate`, in tokens per second.
    pub fn grant(&mut self, group_rate: f64, request: TokenRequest, now: Moment) -> TokenGrant {
        self.clients.retain(|_, other| now.since(other.at) < QUOTA_CLIENT_TTL);
        let last = self.clients.remove(&request.client);
        let used: f64 = self.clients.values().map(|other| other.rate.min(other.demand)).sum();
        let rate = (group_rate - used).max(group_rate / (self.clients.len() + 1) as f64);

        let period = request.period.clamp(QUOTA_PERIOD.start, QUOTA_PERIOD.end);
        let elapsed = last.map_or(period, |last| now.since(last.at));
        let rest = last.map_or(0.0, |it| it.rate * it.period.saturating_sub(elapsed).as_secs_f64());
        let tokens = (rate * period.as_secs_f64() - rest).max(0.0);
        if self.clients.len() < QUOTA_CLIENTS_MAX {
            let rate = (tokens + rest) / period.as_secs_f64();
            let demand = request.demand(period, elapsed);
            self.clients.insert(request.client, Allotment { at: now, period, rate, demand });
        }
        TokenGrant { tokens, period, share: rate / group_rate.max(1.0) }
    }
}

impl TokenRequest {
    /// Returns the rate that the client needs. It requests only what its bucket lacks, so its
    /// consumption counts as well.
    fn demand(&self, period: Duration, elapsed: Duration) -> f64 {
        let consumed = amount(self.consumed.read) + amount(self.consumed.written);
        let past = consumed / elapsed.max(QUOTA_PERIOD.start).as_secs_f64();
        past.max(amount(self.tokens) / period.as_secs_f64())
    }
}

/// Returns a number from a client, or 0 if it is no amount.
fn amount(number: f64) -> f64 {
    if (0.0..=u64::MAX as f64).contains(&number) { number } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the tokens that a client gets of 100 per second, for five seconds.
    fn ask(quota: &mut Quota, client: u64, tokens: f64, second: u64) -> f64 {
        let period = Duration::from_secs(5);
        let request = TokenRequest { client, tokens, period, consumed: Consumption::default() };
        quota.grant(100.0, request, Moment::after_start(Duration::from_secs(second))).tokens
    }

    #[test]
    fn frequent_requests_do_not_raise_the_rate() {
        let mut quota = Quota::default();
        let granted = [0, 0, 1, 3, 9].map(|second| ask(&mut quota, 1, 1e6, second));
        assert_eq!(granted, [500.0, 0.0, 100.0, 200.0, 500.0]);
    }

    #[test]
    fn a_client_gets_an_equal_share_and_what_others_leave() {
        let mut quota = Quota::default();
        let mut round = |second, other| {
            [(1, 1e6), (2, other)].map(|(client, tokens)| ask(&mut quota, client, tokens, second))
        };
        assert_eq!(round(0, 1e6), [500.0, 250.0]);
        assert_eq!(round(5, 50.0), [250.0, 250.0]);
        assert_eq!(round(10, f64::NAN), [450.0, 250.0]);
        assert_eq!(round(15, 1e6), [500.0, 250.0]);
        assert_eq!(ask(&mut quota, 1, 1e6, 60), 500.0, "the other one is gone");
    }
}
