//! The charges that a dry run expects from the providers of tiers.

use serde::{Deserialize, Serialize};

use super::TaskContext;
use crate::store::remotes::{Price, Remote};

/// Sums of money have this many parts of a millionth, so that a single byte has a price.
const MONEY_PARTS: u128 = 1 << 40;

/// The requests and bytes that a job would cause at the providers of tiers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Bill {
    /// PUT and POST requests.
    pub write_requests: u64,
    /// GET and HEAD requests.
    pub read_requests: u64,
    /// Requests to restore archived objects.
    pub restore_requests: u64,
    /// Bytes sent.
    pub upload_bytes: u64,
    /// Bytes received.
    pub download_bytes: u64,
    /// The longest minimum storage period of the uploads.
    pub minimum_days: u32,
    /// `None` unless every tier that is concerned has prices.
    pub cost: Option<Cost>,
}

/// Money, in millionths of the currency of the prices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Cost {
    /// For the requests and transfers.
    pub once_micros: u64,
    /// For storing the uploads for 30 days.
    pub monthly_micros: u64,
    /// For storing them for their minimum periods.
    pub minimum_micros: u64,
}

/// The charges for one version on one tier. A member of a pack has a fraction of a request.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Charge {
    pub(crate) milli_writes: u64,
    pub(crate) milli_reads: u64,
    pub(crate) milli_restores: u64,
    pub(crate) up: u64,
    pub(crate) down: u64,
}

/// The unrounded sum of charges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Estimate {
    /// The fields of [`Charge`], in order.
    amounts: [u64; 5],
    /// The fields of [`Cost`], in [`MONEY_PARTS`].
    money: [u128; 3],
    minimum_days: u32,
    lacks_prices: bool,
}

impl Estimate {
    fn of(tier: &Remote, charge: Charge) -> Self {
        // Prices are billionths, for 1,000 requests or for 2^30 bytes.
        let price = |kind| u128::from(tier.prices.get(&kind).copied().unwrap_or(0));
        let requests =
            |kind, milli: u64| price(kind) * u128::from(milli) * MONEY_PARTS / 1_000_000_000;
        let bytes = |kind, bytes: u64| price(kind) * u128::from(bytes) * (MONEY_PARTS >> 30) / 1000;
        let days = tier.options.billed_days(&tier.endpoint.location);
        let once = requests(Price::Write, charge.milli_writes)
            + requests(Price::Read, charge.milli_reads)
            + requests(Price::Restore, charge.milli_restores)
            + bytes(Price::Upload, charge.up)
            + bytes(Price::Download, charge.down)
            + bytes(Price::Retrieval, charge.down);
        let monthly = bytes(Price::Storage, charge.up);
        Self {
            amounts: [
                charge.milli_writes,
                charge.milli_reads,
                charge.milli_restores,
                charge.up,
                charge.down,
            ],
            money: [once, monthly, monthly * u128::from(days) / 30],
            minimum_days: if charge.up > 0 { days } else { 0 },
            lacks_prices: tier.prices.is_empty(),
        }
    }

    pub(super) fn add(&mut self, other: &Self) {
        for (sum, more) in self.amounts.iter_mut().zip(other.amounts) {
            *sum = sum.saturating_add(more);
        }
        for (sum, more) in self.money.iter_mut().zip(other.money) {
            *sum = sum.saturating_add(more);
        }
        self.minimum_days = self.minimum_days.max(other.minimum_days);
        self.lacks_prices |= other.lacks_prices;
    }

    /// `None` if no tier is concerned.
    pub(super) fn bill(&self) -> Option<Bill> {
        let [writes, reads, restores, upload_bytes, download_bytes] = self.amounts;
        let micros = |sum: u128| u64::try_from(sum.saturating_add(MONEY_PARTS / 2) / MONEY_PARTS);
        let [once, monthly, minimum] = self.money.map(|sum| micros(sum).unwrap_or(u64::MAX));
        (*self != Self::default()).then(|| Bill {
            write_requests: writes.div_ceil(1000),
            read_requests: reads.div_ceil(1000),
            restore_requests: restores.div_ceil(1000),
            upload_bytes,
            download_bytes,
            minimum_days: self.minimum_days,
            cost: (!self.lacks_prices).then_some(Cost {
                once_micros: once,
                monthly_micros: monthly,
                minimum_micros: minimum,
            }),
        })
    }
}

impl TaskContext {
    /// Adds to the bill of a dry run.
    pub(crate) fn charge(&self, tier: &Remote, charge: Charge) {
        let estimate = Estimate::of(tier, charge);
        self.position.lock().state.estimate.add(&estimate);
    }
}

#[cfg(test)]
mod tests {
    use enfilade_core::api::residency::RemoteId;
    use enfilade_remote::Location;

    use super::*;
    use crate::store::remotes::RemoteKind;

    #[test]
    fn a_petabyte_and_a_billion_tiny_objects_are_priced_exactly() {
        let location: Location = "s3://bucket".parse().unwrap();
        let mut tier = Remote::new(RemoteId(1), "COLD", RemoteKind::Tier, location.into());
        tier.options.storage_class = Some("DEEP_ARCHIVE".to_owned());
        let large = Charge {
            milli_writes: 1000 << 26,
            up: 1 << 50,
            ..Charge::default()
        };
        let bill = Estimate::of(&tier, large).bill().unwrap();
        assert_eq!((bill.minimum_days, bill.cost), (180, None));
        tier.prices = [(Price::Write, 50_000_000), (Price::Storage, 1_000_000)].into();
        let wanted = Cost {
            once_micros: 50 << 26,
            monthly_micros: 1000 << 20,
            minimum_micros: 6000 << 20,
        };
        assert_eq!(
            Estimate::of(&tier, large).bill().unwrap().cost,
            Some(wanted)
        );
        let (milli_writes, up) = (8, 1);
        let mut tiny = Estimate::of(
            &tier,
            Charge {
                milli_writes,
                up,
                ..large
            },
        );
        (0..30).for_each(|_| tiny.add(&tiny.clone()));
        let cost = tiny.bill().unwrap().cost.unwrap();
        assert_eq!((cost.once_micros, cost.monthly_micros), (429_496_730, 1000));
    }
}
