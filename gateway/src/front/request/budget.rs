//! Bounds the memory of all XML request bodies of a gateway.
//!
//! A body is charged for the bytes that have arrived, not for the length that it announces. When
//! the budget is exhausted, the oldest unfinished body is dropped, so no request waits for a slow
//! client.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use s3s::S3Result;

use crate::front::s3::errors;

/// The budget; cheap to clone.
#[derive(Clone)]
pub(crate) struct Budget(Arc<Mutex<State>>);

struct State {
    capacity: usize,
    used: usize,
    next_id: u64,
    /// The buffers of unfinished bodies, oldest first.
    unfinished: BTreeMap<u64, Vec<u8>>,
}

/// The share of one body; released when dropped.
pub(crate) struct Reservation {
    budget: Budget,
    id: u64,
    /// The bytes that stay charged after the body has finished.
    finished: usize,
}

impl Budget {
    pub(crate) fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            capacity,
            used: 0,
            next_id: 0,
            unfinished: BTreeMap::new(),
        })))
    }

    /// Starts an empty body.
    pub(crate) fn reserve(&self) -> Reservation {
        let mut state = self.0.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.unfinished.insert(id, Vec::new());
        Reservation {
            budget: self.clone(),
            id,
            finished: 0,
        }
    }
}

impl State {
    fn discard(&mut self, id: u64) {
        self.used -= self
            .unfinished
            .remove(&id)
            .map_or(0, |body| body.capacity());
    }
}

impl Reservation {
    /// Appends bytes to the body.
    ///
    /// # Errors
    /// `SlowDown` when this body was evicted to free memory.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> S3Result<()> {
        let mut state = self.budget.0.lock();
        let body = state.unfinished.get_mut(&self.id).ok_or_else(exhausted)?;
        let before = body.capacity();
        body.extend_from_slice(bytes);
        let growth = body.capacity() - before;
        state.used += growth;
        while state.used > state.capacity {
            let oldest = state.unfinished.iter().find(|(_, body)| !body.is_empty());
            let oldest = oldest.map_or(self.id, |(id, _)| *id);
            state.discard(oldest);
            if oldest == self.id {
                return Err(exhausted());
            }
        }
        Ok(())
    }

    /// Takes the complete body, which stays charged and can no longer be evicted.
    ///
    /// # Errors
    /// `SlowDown` when this body was evicted to free memory.
    pub(crate) fn finish(&mut self) -> S3Result<Vec<u8>> {
        let body = self.budget.0.lock().unfinished.remove(&self.id);
        let body = body.ok_or_else(exhausted)?;
        self.finished = body.capacity();
        Ok(body)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut state = self.budget.0.lock();
        state.discard(self.id);
        state.used -= self.finished;
    }
}

fn exhausted() -> s3s::S3Error {
    errors::slow_down("The gateway has no memory left for XML request bodies. Retry the request")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_unfinished_body_makes_room() {
        let budget = Budget::new(1000);
        let [mut empty, mut old, mut young, mut new] = [(); 4].map(|()| budget.reserve());
        old.append(&[1; 400]).unwrap();
        young.append(&[2; 400]).unwrap();
        new.append(&[3; 400]).unwrap();
        assert!(old.append(&[1]).is_err() && old.finish().is_err());
        assert_eq!(empty.finish().unwrap().len(), 0);
        assert_eq!(young.finish().unwrap(), [2; 400]);
        assert_eq!(new.finish().unwrap(), [3; 400]);
    }

    #[test]
    fn a_finished_body_is_charged_until_its_request_ends() {
        let budget = Budget::new(1000);
        let mut finished = budget.reserve();
        finished.append(&[0; 800]).unwrap();
        finished.finish().unwrap();
        assert!(budget.reserve().append(&[0; 400]).is_err());
        drop(finished);
        budget.reserve().append(&[0; 1000]).unwrap();
        assert_eq!(budget.0.lock().used, 0);
    }
}
