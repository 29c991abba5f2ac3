//! An LRU cache of kernel-ready matrices, by erasure pattern.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::error::ErasureError;
use super::kernel::Product;
use super::matrix::Matrix;
use super::{FRAGMENTS_MAX, Inner, field};

/// Patterns cached per profile: every single loss of 20+4 with each parity fragment, plus some
/// double losses. A miss costs microseconds.
pub(super) const PATTERNS_MAX: usize = 256;

/// Cache size limit per profile, in bytes. Only very wide profiles reach it.
pub(super) const PATTERN_BYTES_MAX: usize = 2 << 20;

/// Maximum bytes per coefficient in any kernel's format: the value and two 16-byte tables.
pub(super) const COEFFICIENT_BYTES: usize = 33;

/// A set of fragment indices.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct IndexSet([u64; FRAGMENTS_MAX / 64]);

impl IndexSet {
    /// The set of one index.
    pub(super) fn one(index: usize) -> Self {
        std::iter::once(index).collect()
    }

    /// Collects indices that must exist in the profile and differ from one another.
    pub(super) fn distinct(
        codec: &Inner,
        indices: impl Iterator<Item = usize>,
    ) -> Result<Self, ErasureError> {
        let mut set = Self::default();
        for index in indices {
            codec.check_index(index)?;
            if set.contains(index) {
                return Err(ErasureError::DuplicateIndex { index });
            }
            set.insert(index);
        }
        Ok(set)
    }

    pub(super) fn contains(&self, index: usize) -> bool {
        self.0[index / 64] >> (index % 64) & 1 == 1
    }

    fn insert(&mut self, index: usize) {
        self.0[index / 64] |= 1 << (index % 64);
    }

    /// Returns the set difference.
    pub(super) fn without(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] & !other.0[word]))
    }

    /// The lowest indices, at most `count` of them.
    pub(super) fn first(self, count: usize) -> Self {
        if self.len() <= count {
            return self;
        }
        self.iter().take(count).collect()
    }

    /// Returns the number of members below `index`.
    pub(super) fn rank(&self, index: usize) -> usize {
        let whole = self.0[..index / 64].iter().map(|word| word.count_ones());
        let part = self.0[index / 64] & ((1 << (index % 64)) - 1);
        (whole.sum::<u32>() + part.count_ones()) as usize
    }

    pub(super) fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Ascending. Works on a copy of the set.
    pub(super) fn iter(self) -> impl Iterator<Item = usize> {
        (0..FRAGMENTS_MAX).filter(move |&index| self.contains(index))
    }
}

impl FromIterator<usize> for IndexSet {
    fn from_iter<T: IntoIterator<Item = usize>>(indices: T) -> Self {
        let mut set = Self::default();
        indices.into_iter().for_each(|index| set.insert(index));
        set
    }
}

/// How a pattern treats the fragments that it does not list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Method {
    /// They are lost or unneeded. `k` sources determine the stripe.
    Whole,
    /// All data fragments except this one are zero. One source determines the stripe.
    Column(usize),
}

/// The source fragments and the fragments to compute, both in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Pattern {
    pub(super) method: Method,
    pub(super) sources: IndexSet,
    pub(super) wanted: IndexSet,
}

impl Pattern {
    fn matrix(&self, codec: &Inner) -> Matrix {
        match self.method {
            Method::Whole => {
                let sources: Vec<usize> = self.sources.iter().collect();
                let wanted: Vec<usize> = self.wanted.iter().collect();
                codec.generator.decode_rows(&sources, &wanted)
            }
            Method::Column(index) => {
                let factor = |fragment| coefficient(codec, index, fragment);
                let divisor = self.sources.iter().map(factor).find_map(field::invert);
                let divisor = divisor.expect("an MDS code has no coefficient of zero");
                let wanted = self.wanted.iter().map(factor);
                Matrix::new(1, wanted.map(|f| field::multiply(f, divisor)).collect())
            }
        }
    }
}

/// Returns the coefficient of the data fragment at `index` in `fragment`.
fn coefficient(codec: &Inner, index: usize, fragment: usize) -> u8 {
    match fragment.checked_sub(codec.k) {
        Some(row) => codec.generator.row(row)[index],
        None => u8::from(fragment == index),
    }
}

/// A thread-safe LRU cache of at most `capacity` matrices.
pub(super) struct PatternCache {
    capacity: usize,
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    clock: u64,
    products: HashMap<Pattern, (u64, Arc<Product>)>,
}

impl PatternCache {
    pub(super) fn new(k: usize, m: usize) -> Self {
        // With k survivors at most m fragments are missing, each a row of k coefficients.
        let matrix_bytes = k * m * COEFFICIENT_BYTES;
        let capacity = (PATTERN_BYTES_MAX / matrix_bytes).clamp(1, PATTERNS_MAX);
        Self {
            capacity,
            entries: Mutex::default(),
        }
    }

    /// The matrix of a pattern.
    pub(super) fn product(&self, codec: &Inner, pattern: Pattern) -> Arc<Product> {
        if let Some(product) = self.entries.lock().get(&pattern) {
            return product;
        }
        // Computed outside the lock. Two threads may race, with the same result.
        let product = Arc::new(Product::new(codec.kernel, &pattern.matrix(codec)));
        self.entries
            .lock()
            .insert(pattern, Arc::clone(&product), self.capacity);
        product
    }

    /// How many matrices are kept at the moment.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.entries.lock().products.len()
    }

    /// Whether the matrix of an erasure pattern is kept.
    #[cfg(test)]
    pub(super) fn holds(&self, survivors: &[usize], wanted: &[usize]) -> bool {
        let [sources, wanted] = [survivors, wanted].map(|list| list.iter().copied().collect());
        self.entries.lock().products.contains_key(&Pattern {
            method: Method::Whole,
            sources,
            wanted,
        })
    }
}

impl Entries {
    fn get(&mut self, pattern: &Pattern) -> Option<Arc<Product>> {
        self.clock += 1;
        let (used, product) = self.products.get_mut(pattern)?;
        *used = self.clock;
        Some(Arc::clone(product))
    }

    fn insert(&mut self, pattern: Pattern, product: Arc<Product>, capacity: usize) {
        self.clock += 1;
        self.products.insert(pattern, (self.clock, product));
        if self.products.len() > capacity {
            let oldest = self.products.iter().min_by_key(|(_, (used, _))| *used);
            if let Some(pattern) = oldest.map(|(pattern, _)| *pattern) {
                self.products.remove(&pattern);
            }
        }
    }
}
