//! Decides which tenants are held back, and how far, so that others get their guaranteed shares.
//!
//! The bottleneck may be a drive, a processor or a link that no gateway sees, and a tenant and its
//! neighbour may use different gateways. The control therefore acts on cluster-wide rates:
//!
//! 1. Nobody is held back until a tenant that waits for the cluster stays below its share. The
//!    rates at that time are the *baseline*.
//! 2. The other tenants are then capped at the rest of the measured total, less the debt to the
//!    tenants below their shares. Those are not capped, and take up the freed capacity.
//! 3. The capped tenants lose no more than the gain over the baseline justifies. If a short trial
//!    brings no gain, contention was not the cause, and the caps are lifted.

use std::collections::BTreeMap;

use super::division::{Claim, level};

/// The time constants, in seconds, of the smoothed rates and of the memory of a gain.
const SMOOTHING: f64 = 0.5;
const GAIN_MEMORY: f64 = 3.0;

/// A tenant with fewer requests waiting for the cluster is limited by its own clients.
const BUSY_MIN: f64 = 0.2;

/// Caps begin when a tenant has had less than this part of its share for `BASELINE` seconds.
const TOLERANCE: f64 = 0.97;
const BASELINE: f64 = 1.0;

/// For this many seconds, caps apply without proof of a gain. They then cut deeper, to drain the
/// queues of the cluster: by `TRIAL_CUT` of the baseline for each waiting request, up to a bound.
const TRIAL: f64 = 2.0;
const TRIAL_CUT: f64 = 0.1;
const TRIAL_KEPT_MIN: f64 = 0.4;

/// Caps are lifted after this many seconds, to measure a new baseline.
const EPISODE_MAX: f64 = 60.0;

/// Caps are lifted when they have delayed nobody for this many seconds.
const UNUSED_MAX: f64 = 2.0;

/// The pause after a trial without a gain doubles between these bounds, in seconds.
const REST_MIN: f64 = 2.0;
const REST_MAX: f64 = 32.0;

/// A pause ends early when a tenant's part of the total falls to this fraction of what it was.
const WORSENED: f64 = 0.67;

/// A rate must exceed its baseline by this factor to count as a gain.
const NOISE: f64 = 1.1;

/// The part of their baseline that capped tenants keep without a gain. The rest keeps queues short.
const KEPT: f64 = 0.9;

/// Capped tenants give up one unit of work per unit gained and per waiting request of the gainer,
/// up to this many. Fewer concurrent requests form smaller batches, so the exchange is not even.
const EXCHANGE_MAX: f64 = 8.0;

/// The bounds of a debt, in seconds of the tenant's share, and the time in which it is repaid.
const DEBT_MIN: f64 = -0.5;
const DEBT_MAX: f64 = 1.0;
const REPAYMENT: f64 = 1.5;

/// While debts are repaid, capped tenants keep this fraction of their part.
const SQUEEZE_MAX: f64 = 0.25;

/// The least part of the total for tenants without a share, even if the shares add up to 100 %.
const UNSHARED_MIN: f64 = 0.02;

/// A tenant's use of a resource on all gateways.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Flow {
    /// The limit, or the share in percent.
    pub(super) setting: f64,
    pub(super) used: f64,
    pub(super) busy: f64,
    pub(super) is_held: bool,
}

/// The smoothed state of a tenant.
#[derive(Debug, Default)]
struct Tenant {
    /// The guaranteed fraction; 0 for the tenants without a share.
    share: f64,
    rate: f64,
    busy: f64,
    is_held: bool,
    /// The work that the tenant is owed, in seconds of its share.
    debt: f64,
    /// The seconds for which it has been below its share.
    short_for: f64,
    /// Its work and the seconds since any tenant fell below its share. They exclude the burst of
    /// admissions with which new connections begin, which can exceed the cluster's capacity.
    contended: (f64, f64),
    /// Its rate and its part of the total when the latest caps began.
    baseline: f64,
    baseline_part: f64,
    /// Whether it has been below its share since the caps began.
    is_protected: bool,
    /// Its recent peak above the baseline.
    gain: f64,
}

impl Tenant {
    fn is_waiting(&self) -> bool {
        self.share > 0.0 && self.busy >= BUSY_MIN
    }
}

/// A period with caps.
#[derive(Debug, Default)]
struct Episode {
    age: f64,
    /// The seconds since a cap last delayed anyone.
    unused_for: f64,
}

/// The feedback control of shares.
#[derive(Debug, Default)]
pub(super) struct ShareControl {
    tenants: BTreeMap<String, Tenant>,
    episode: Option<Episode>,
    /// The length of the latest pause, and the seconds that remain of it.
    rest: f64,
    rest_left: f64,
}

impl ShareControl {
    /// Takes the rates of the last `seconds`, and returns the caps by tenant.
    pub(super) fn step(
        &mut self,
        flows: &BTreeMap<String, Flow>,
        seconds: f64,
    ) -> BTreeMap<String, f64> {
        self.measure(flows, seconds);
        match self.episode.take() {
            None => self.consider_caps(seconds),
            Some(episode) => self.review(episode, seconds),
        }
        let caps = self.episode.as_ref().map(|episode| self.caps(episode));
        caps.unwrap_or_default()
    }

    fn total(&self) -> f64 {
        let total: f64 = self.tenants.values().map(|tenant| tenant.rate).sum();
        total.max(1.0)
    }

    fn measure(&mut self, flows: &BTreeMap<String, Flow>, seconds: f64) {
        self.tenants.retain(|name, _| flows.contains_key(name));
        let used: f64 = flows.values().map(|flow| flow.used).sum();
        let weight = 1.0 - (-seconds / SMOOTHING).exp();
        let is_contended = self.tenants.values().any(|tenant| tenant.short_for > 0.0);
        for (name, flow) in flows {
            let tenant = self.tenants.entry(name.clone()).or_insert_with(|| Tenant {
                rate: flow.used,
                ..Tenant::default()
            });
            tenant.share = (flow.setting / 100.0).min(1.0);
            tenant.rate += (flow.used - tenant.rate) * weight;
            tenant.contended = match (is_contended, tenant.contended) {
                (true, (work, time)) => (work + flow.used * seconds, time + seconds),
                (false, _) => (0.0, 0.0),
            };
            tenant.busy += (flow.busy - tenant.busy) * weight;
            tenant.is_held = flow.is_held;
        }
        let total = self.total();
        for (tenant, flow) in self.tenants.values_mut().zip(flows.values()) {
            let remembered = tenant.gain * (-seconds / GAIN_MEMORY).exp();
            tenant.gain = remembered.max(tenant.rate - tenant.baseline * NOISE);
            let is_owed = tenant.is_waiting() || (tenant.share > 0.0 && tenant.is_held);
            tenant.debt = match is_owed {
                true => tenant.debt + (used - flow.used / tenant.share) / total * seconds,
                false => 0.0,
            }
            .clamp(DEBT_MIN, DEBT_MAX);
            let is_short = tenant.is_waiting() && tenant.rate < tenant.share * total * TOLERANCE;
            tenant.short_for = match is_short {
                true => tenant.short_for + seconds,
                false => 0.0,
            };
        }
    }

    /// Begins an episode if a tenant is short of its share.
    fn consider_caps(&mut self, seconds: f64) {
        self.rest_left -= seconds;
        let (total, is_resting) = (self.total(), self.rest_left > 0.0);
        let needs_caps = |tenant: &Tenant| {
            let is_worse = tenant.rate / total < tenant.baseline_part * WORSENED;
            let is_news = !tenant.is_protected || is_worse;
            tenant.short_for >= BASELINE && (!is_resting || is_news)
        };
        if !self.tenants.values().any(needs_caps) {
            return;
        }
        for tenant in self.tenants.values_mut() {
            (tenant.baseline, tenant.baseline_part) = (tenant.rate, tenant.rate / total);
            (tenant.is_protected, tenant.gain) = (tenant.short_for > 0.0, 0.0);
            let (work, time) = tenant.contended;
            if !tenant.is_protected && time > 0.0 {
                tenant.baseline = tenant.baseline.min(work / time);
            }
        }
        self.episode = Some(Episode::default());
    }

    /// Continues an episode unless it is useless or old.
    fn review(&mut self, mut episode: Episode, seconds: f64) {
        episode.age += seconds;
        episode.unused_for = match self.tenants.values().any(|tenant| tenant.is_held) {
            true => 0.0,
            false => episode.unused_for + seconds,
        };
        for tenant in self.tenants.values_mut() {
            if !tenant.is_protected && tenant.short_for >= BASELINE {
                (tenant.is_protected, tenant.gain) = (true, 0.0);
                tenant.baseline = tenant.rate;
            }
        }
        let protected = || self.tenants.values().filter(|tenant| tenant.is_protected);
        let is_needed = protected().any(|tenant| tenant.is_waiting() || tenant.is_held);
        let helps = protected().any(|tenant| tenant.gain > tenant.baseline * (NOISE - 1.0) / 4.0);
        if episode.age >= TRIAL && !helps {
            self.rest = (self.rest * 2.0).clamp(REST_MIN, REST_MAX);
        } else if !is_needed || episode.age >= EPISODE_MAX || episode.unused_for >= UNUSED_MAX {
            self.rest = 0.0;
        } else {
            self.episode = Some(episode);
            return;
        }
        self.rest_left = self.rest;
        for tenant in self.tenants.values_mut() {
            tenant.short_for = 0.0;
        }
    }

    fn caps(&self, episode: &Episode) -> BTreeMap<String, f64> {
        let is_candidate = |tenant: &Tenant| tenant.is_protected && tenant.is_waiting();
        let candidates = self.tenants.values().filter(|tenant| is_candidate(tenant));
        let Some(largest_debt) = candidates.map(|tenant| tenant.debt).reduce(f64::max) else {
            return BTreeMap::new();
        };
        // One tenant always stays free, so that the total follows the capacity.
        let (free, capped): (Vec<_>, Vec<_>) = (self.tenants.iter())
            .partition(|(_, tenant)| is_candidate(tenant) && tenant.debt >= largest_debt.min(0.0));
        let sum = |tenants: &[(&String, &Tenant)], value: fn(&Tenant) -> f64| -> f64 {
            tenants.iter().map(|(_, tenant)| value(tenant)).sum()
        };
        let total = self.total();
        let part = 1.0 - sum(&free, |tenant| tenant.share);
        let repaid = sum(&free, |tenant| tenant.debt * tenant.share) / REPAYMENT;
        let budget = total * (part - repaid).max(part * SQUEEZE_MAX).max(UNSHARED_MIN);
        let kept = match episode.age < TRIAL {
            true => (KEPT - TRIAL_CUT * sum(&free, |tenant| tenant.busy)).max(TRIAL_KEPT_MIN),
            false => KEPT,
        };
        let price = sum(&free, |one| one.gain * one.busy.clamp(1.0, EXCHANGE_MAX));
        let budget = budget.max(sum(&capped, |tenant| tenant.baseline) * kept - price);
        let unshared = (part - sum(&capped, |tenant| tenant.share)).max(UNSHARED_MIN);
        let claim = |tenant: &Tenant| {
            let weight = if tenant.share > 0.0 {
                tenant.share
            } else {
                unshared
            };
            Claim::new(weight, tenant.rate, tenant.is_held)
        };
        let claims: Vec<_> = capped.iter().map(|(_, tenant)| claim(tenant)).collect();
        let level = level(budget, &claims);
        let cap = |tenant: &Tenant| (level * claim(tenant).weight).max(tenant.share * total);
        (capped.into_iter())
            .map(|(name, tenant)| (name.clone(), cap(tenant)))
            .collect()
    }
}
