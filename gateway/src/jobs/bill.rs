//! The charges of the providers of tiers: those that a job expects, and those that it has caused.

use enfilade_meta::api::residency::RemoteId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::TaskContext;
use crate::store::remotes::{Price, Remote};

/// Sums of money have this many parts of a millionth, so that a single byte has a price.
pub(super) const MONEY_PARTS: u128 = 1 << 40;

/// The requests and bytes that a job would cause at the providers of tiers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Bill {
    /// PUT and POST requests.
    pub write_requests: u64,
    /// GET and HEAD requests.
    pub read_requests: u64,
    pub restore_requests: u64,
    pub upload_bytes: u64,
    pub download_bytes: u64,
    /// The longest minimum storage period of the uploads.
    pub minimum_days: u32,
    /// Only if every tier that is concerned has prices.
    pub cost: Option<Cost>,
}

/// Money, in millionths of the currency of the prices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Cost {
    /// For the requests and transfers.
    pub once_micros: u64,
    /// For storing the uploads for 30 days.
    pub monthly_micros: u64,
    /// For storing them for their minimum periods.
    pub minimum_micros: u64,
}

/// The charges of a job so far, beside those that were expected for the same work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Costs {
    /// What a dry run would expect for the versions that the job has moved.
    pub estimated: Option<Bill>,
    /// The requests and bytes that the job has caused, with retries.
    pub actual: Option<Bill>,
    /// The job pauses before the sum of `once_micros` and `minimum_micros` would exceed this.
    pub budget_micros: Option<u64>,
}

/// The charges for one version on one tier. A member of a pack has a fraction of a request.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Charge {
    pub(crate) milli_writes: u64,
    pub(crate) milli_reads: u64,
    pub(crate) milli_restores: u64,
    pub(crate) up: u64,
    pub(crate) down: u64,
    /// The bytes of the archived objects that are restored.
    pub(crate) restored: u64,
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
    pub(super) lacks_prices: bool,
}

impl Estimate {
    pub(super) fn of(tier: &Remote, charge: Charge) -> Self {
        // Prices are billionths, for 1,000 requests or for 2^30 bytes.
        let price = |kind| u128::from(tier.prices.get(&kind).copied().unwrap_or(0));
        let requests =
            |kind, milli: u64| price(kind) * u128::from(milli) * MONEY_PARTS / 1_000_000_000;
        let bytes = |kind, bytes: u64| price(kind) * u128::from(bytes) * (MONEY_PARTS >> 30) / 1000;
        let days = tier.options.billed_days(&tier.endpoint.location);
        // An archive bills the retrieval with the restore, and not again for the restored copy.
        let retrieved = charge.restored + if tier.archives() { 0 } else { charge.down };
        let restored_days = u128::from(tier.options.restored_days());
        let once = requests(Price::Write, charge.milli_writes)
            + requests(Price::Read, charge.milli_reads)
            + requests(Price::Restore, charge.milli_restores)
            + bytes(Price::Upload, charge.up)
            + bytes(Price::Download, charge.down)
            + bytes(Price::Retrieval, retrieved)
            + bytes(Price::Restored, charge.restored) * restored_days / 30;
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

    /// The money that cannot be avoided any more, in [`MONEY_PARTS`].
    pub(super) const fn committed(&self) -> u128 {
        self.money[0].saturating_add(self.money[2])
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
    /// Prices a charge. Only cloud tiers have any.
    pub(super) fn price(&self, tier: RemoteId, of: impl FnOnce(&Remote) -> Charge) -> Estimate {
        let tier = self.store().remotes.get(tier).filter(|it| it.is_cloud());
        tier.map_or_else(Estimate::default, |tier| Estimate::of(&tier, of(&tier)))
    }

    /// Adds to the bill of a dry run.
    pub(crate) fn charge(&self, tier: RemoteId, of: impl FnOnce(&Remote) -> Charge) {
        let estimate = self.price(tier, of);
        self.position.lock().state.estimate.add(&estimate);
    }
}

#[cfg(test)]
mod tests {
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

    #[test]
    fn a_restore_bills_the_retrieval_and_the_storage_of_the_whole_object() {
        let location: Location = "s3://bucket".parse().unwrap();
        let mut tier = Remote::new(RemoteId(1), "COLD", RemoteKind::Tier, location.into());
        tier.prices = [
            (Price::Retrieval, 20_000_000),
            (Price::Restored, 30_000_000),
        ]
        .into();
        let once = |tier: &Remote, restored| {
            let charge = Charge {
                down: 1 << 30,
                restored,
                ..Charge::default()
            };
            let bill = Estimate::of(tier, charge).bill().unwrap();
            bill.cost.unwrap().once_micros
        };
        assert_eq!(once(&tier, 0), 20_000);
        tier.options.storage_class = Some("DEEP_ARCHIVE".to_owned());
        assert_eq!(once(&tier, 0), 0);
        assert_eq!(once(&tier, 10 << 30), 10 * (20_000 + 7_000));
    }
}
