//! The response of `GET /admin/v1/buckets/NAME/survey`.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The sizes of a set of object versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Sizes {
    /// The number of current and noncurrent versions, without delete markers.
    pub versions: u64,
    /// Their size as clients see it.
    pub logical_bytes: u64,
    /// Their size after compression and encryption.
    pub stored_bytes: u64,
    /// The space that they take in the cluster, with parity and the replicas of inline data.
    pub raw_bytes: u64,
    /// The part of `raw_bytes` that is on metadata devices.
    pub inline_bytes: u64,
}

impl AddAssign for Sizes {
    /// Saturates, because the sizes of imported versions are claims of other systems.
    fn add_assign(&mut self, more: Self) {
        self.versions = self.versions.saturating_add(more.versions);
        self.logical_bytes = self.logical_bytes.saturating_add(more.logical_bytes);
        self.stored_bytes = self.stored_bytes.saturating_add(more.stored_bytes);
        self.raw_bytes = self.raw_bytes.saturating_add(more.raw_bytes);
        self.inline_bytes = self.inline_bytes.saturating_add(more.inline_bytes);
    }
}

/// The versions that the cluster stores in one class.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClassSizes {
    pub class: String,
    #[serde(flatten)]
    pub sizes: Sizes,
}

/// The versions whose data is only on one tier, or in an imported bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TierSizes {
    pub tier: String,
    #[serde(flatten)]
    pub sizes: Sizes,
}

/// Sizes by location, each list sorted by name. A version is in exactly one entry.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Breakdown {
    pub classes: Vec<ClassSizes>,
    pub tiers: Vec<TierSizes>,
}

impl Breakdown {
    /// The entry of a class, which is added if it is missing.
    pub fn class(&mut self, name: &str) -> &mut Sizes {
        let found = (self.classes).binary_search_by(|entry| entry.class.as_str().cmp(name));
        let index = found.unwrap_or_else(|index| {
            let (class, sizes) = (name.to_owned(), Sizes::default());
            self.classes.insert(index, ClassSizes { class, sizes });
            index
        });
        &mut self.classes[index].sizes
    }

    /// The entry of a tier, which is added if it is missing.
    pub fn tier(&mut self, name: &str) -> &mut Sizes {
        let found = (self.tiers).binary_search_by(|entry| entry.tier.as_str().cmp(name));
        let index = found.unwrap_or_else(|index| {
            let (tier, sizes) = (name.to_owned(), Sizes::default());
            self.tiers.insert(index, TierSizes { tier, sizes });
            index
        });
        &mut self.tiers[index].sizes
    }

    /// Adds another page of the same survey.
    pub fn merge(&mut self, page: &Self) {
        for entry in &page.classes {
            *self.class(&entry.class) += entry.sizes;
        }
        for entry in &page.tiers {
            *self.tier(&entry.tier) += entry.sizes;
        }
    }

    /// The sum of all entries.
    pub fn total(&self) -> Sizes {
        let mut total = Sizes::default();
        let classes = self.classes.iter().map(|entry| entry.sizes);
        for sizes in classes.chain(self.tiers.iter().map(|entry| entry.sizes)) {
            total += sizes;
        }
        total
    }
}

/// One page of a survey. The client sums the pages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SurveyPage {
    #[serde(flatten)]
    pub breakdown: Breakdown,
    /// The `after` parameter of the next page; `null` at the end.
    pub next: Option<String>,
}
