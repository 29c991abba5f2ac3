//! Divides the limits and shares of tenants among gateways (PROTOCOLS 16).
//!
//! The state lives in the root leader's memory. Reports carry the policies, so a new leader needs
//! only one report from each gateway.

mod division;
mod shares;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_placement::GatewayId;
use parking_lot::Mutex;

use self::shares::{Flow, ShareControl};
use crate::api::qos::{Allotments, Demand, DemandReport, Milli, Resource};

/// A gateway that has not reported for this long gets no part of any rate.
const REPORT_LIFE: Duration = Duration::from_secs(3);

/// The shortest interval between two adjustments of the cluster-wide rates.
const STEP_MIN: Duration = Duration::from_millis(200);

/// A tenant's deviation from its limit is made up for within about this many seconds.
const CORRECTION_SECONDS: f64 = 2.0;

/// The most excess use and the most shortfall that are made up for, in seconds at the limit.
const EXCESS_MAX: f64 = 1.5;
const SHORTFALL_MAX: f64 = 0.5;

type Meter = (Resource, String);

/// The demands of all gateways, and the rates that follow from them.
#[derive(Default)]
pub struct QosTable(Mutex<TermState>);

#[derive(Default)]
struct TermState {
    term: u64,
    /// Each gateway's demands, with their arrival time.
    reports: BTreeMap<GatewayId, (Duration, BTreeMap<Meter, Demand>)>,
    stepped: Duration,
    /// For each limit, how far the tenant has stayed below it, in seconds at the limit.
    balances: BTreeMap<Meter, f64>,
    shares: ShareControl,
    /// The cluster-wide rates of work of the tenants that are held back for others.
    caps: BTreeMap<String, f64>,
}

impl QosTable {
    /// Records a report, and returns the rates of its gateway.
    pub fn allot(&self, report: &DemandReport, term: u64, now: Duration) -> Allotments {
        let mut state = self.0.lock();
        if state.term != term {
            *state = TermState {
                term,
                stepped: now,
                ..TermState::default()
            };
        }
        let demands = report.demands.iter();
        let demands = demands.map(|demand| (meter(demand), demand.clone()));
        let reports = &mut state.reports;
        reports.insert(report.gateway, (now, demands.collect()));
        reports.retain(|_, (at, _)| now < *at + REPORT_LIFE);
        if now >= state.stepped + STEP_MIN {
            state.step(now);
        }
        let rate = |demand| state.rate(report.gateway, demand).map(Milli::new);
        Allotments {
            gateways: u32::try_from(state.reports.len()).unwrap_or(u32::MAX),
            rates: report.demands.iter().map(rate).collect(),
        }
    }
}

impl TermState {
    /// Adjusts the cluster-wide rates to the latest reports.
    fn step(&mut self, now: Duration) {
        let seconds = now.saturating_sub(self.stepped).as_secs_f64().min(1.0);
        self.stepped = now;
        let mut totals: BTreeMap<&Meter, Flow> = BTreeMap::new();
        for (meter, demand) in self.reports.values().flat_map(|(_, demands)| demands) {
            let total = totals.entry(meter).or_default();
            total.setting = total.setting.max(demand.setting as f64);
            total.used += demand.used.get();
            total.busy += demand.busy.get();
            total.is_held |= demand.is_held;
        }
        let (before, mut flows) = (std::mem::take(&mut self.balances), BTreeMap::new());
        for (meter, total) in totals {
            if meter.0 == Resource::Work {
                flows.insert(meter.1.clone(), total);
                continue;
            }
            let shortfall = (1.0 - total.used / total.setting.max(1.0)) * seconds;
            let balance = before.get(meter).copied().unwrap_or_default();
            // A tenant that does not want its limit saves nothing for later.
            let most = match total.is_held {
                true => SHORTFALL_MAX,
                false => balance.max(0.0) * (1.0 - seconds / CORRECTION_SECONDS),
            };
            let balance = (balance + shortfall).clamp(-EXCESS_MAX, most);
            self.balances.insert(meter.clone(), balance);
        }
        self.caps = self.shares.step(&flows, seconds);
    }

    /// A gateway's part of the cluster-wide rate for one of its demands.
    fn rate(&self, gateway: GatewayId, demand: &Demand) -> Option<f64> {
        let meter = meter(demand);
        let total = match demand.resource {
            Resource::Work => *self.caps.get(&demand.tenant)?,
            Resource::Bytes | Resource::Requests => {
                let balance = self.balances.get(&meter).copied().unwrap_or_default();
                demand.setting as f64 * (1.0 + balance / CORRECTION_SECONDS)
            }
        };
        let others = self.reports.iter().filter(|(id, _)| **id != gateway);
        let others = others.filter_map(|(_, (_, demands))| demands.get(&meter));
        Some(division::part_of(total, demand, others))
    }
}

fn meter(demand: &Demand) -> Meter {
    (demand.resource, demand.tenant.clone())
}
