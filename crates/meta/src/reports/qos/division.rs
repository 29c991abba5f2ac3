//! Weighted max-min fair division of a rate.

use crate::api::qos::Demand;

/// A party that is not held back is assumed to want this much more than it uses.
const GROWTH: f64 = 1.1;

/// A gateway that holds a tenant back wants this much more than it uses, and at least half of an
/// equal part. It may have too few clients to use a whole one.
const HELD_GROWTH: f64 = 1.5;

/// The part of a rate that is spread over the gateways regardless of their use.
const SPREAD: f64 = 0.02;

/// A party to a division.
#[derive(Debug, Clone, Copy)]
pub(super) struct Claim {
    pub(super) weight: f64,
    pub(super) wanted: f64,
}

impl Claim {
    /// The claim of a party that uses `used`, and would use more if it `is_held`.
    pub(super) fn new(weight: f64, used: f64, is_held: bool) -> Self {
        let wanted = match is_held {
            true => f64::INFINITY,
            false => used * GROWTH,
        };
        Self { weight, wanted }
    }
}

/// The rate per unit of weight at which the claims use up `total`, if each takes no more than it
/// wants. If they want less in all, the largest claim is offered the remainder.
pub(super) fn level(total: f64, claims: &[Claim]) -> f64 {
    let mut claims = claims.to_vec();
    claims.sort_by(|a, b| (a.wanted / a.weight).total_cmp(&(b.wanted / b.weight)));
    let mut weight: f64 = claims.iter().map(|claim| claim.weight).sum();
    let mut left = total;
    claims.pop();
    for claim in claims {
        if claim.wanted > left * claim.weight / weight {
            break;
        }
        left -= claim.wanted;
        weight -= claim.weight;
    }
    left / weight.max(f64::MIN_POSITIVE)
}

/// The part of `total` for the gateway with the demand `ours`. The parts of all gateways add up to
/// `total`.
pub(super) fn part_of<'a>(
    total: f64,
    ours: &'a Demand,
    others: impl Iterator<Item = &'a Demand>,
) -> f64 {
    let demands: Vec<_> = std::iter::once(ours).chain(others).collect();
    let equal_part = total / demands.len() as f64;
    let claim = |demand: &Demand| Claim {
        weight: 1.0,
        wanted: match demand.is_held {
            true => (demand.used.get() * HELD_GROWTH).max(equal_part / 2.0),
            false => demand.used.get() * GROWTH,
        },
    };
    let claims: Vec<_> = demands.into_iter().map(claim).collect();
    let level = level(total * (1.0 - SPREAD), &claims);
    let taken: f64 = claims.iter().map(|claim| claim.wanted.min(level)).sum();
    claim(ours).wanted.min(level) + (total - taken) / claims.len() as f64
}
