//! Reads the chunks of a copy in parallel, and returns their blocks in order.
//!
//! The chunk in front is streamed and needs no budget. Those behind it are fetched only while the
//! budget has room. Their number starts at one and doubles with each chunk that is consumed,
//! because providers bill the bytes that a client abandons.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::format::{BLOCK_LEN, CHUNK_LEN};
use super::patience::Patience;
use super::transfers::STREAMS_MAX;
use crate::path::types::TierError;
use crate::store::Store;
use crate::store::remotes::Tally;

pub(super) type Blocks = BoxStream<'static, Result<Bytes, TierError>>;

/// One task that fetches a chunk. It ends when it is dropped.
type Fetch = JoinSet<Result<Blocks, TierError>>;

/// Like [`read`]. A job has `patience`: its read waits out an outage once it has begun. It also
/// starts with all streams, because it is never abandoned.
pub(super) fn read_patiently(
    store: &Store,
    range: Range<u64>,
    patience: Option<Duration>,
    open: impl Fn(Range<u64>) -> Blocks + Clone + Send + Sync + 'static,
) -> Blocks {
    let (env, budget) = (store.env.clone(), Arc::clone(&store.transfers.ahead));
    let window = patience.map_or(0, |_| STREAMS_MAX);
    let open = move |range| read(range, Arc::clone(&budget), window, open.clone());
    let (blocks, start) = (open(range.clone()), range.start);
    let state = (
        blocks,
        range,
        Patience::new(patience.unwrap_or_default()),
        env,
        open,
    );
    let blocks = stream::try_unfold(state, move |mut state| async move {
        let (blocks, rest, backoff, env, open) = &mut state;
        loop {
            match blocks.try_next().await {
                Ok(block) => {
                    rest.start += block.as_ref().map_or(0, |block| block.len() as u64);
                    backoff.reset();
                    return Ok(block.map(|block| (block, state)));
                }
                Err(error @ TierError::Unavailable(_)) if rest.start > start => {
                    *blocks = open(rest.clone());
                    env.clock.sleep(backoff.next(env).ok_or(error)?).await;
                }
                Err(error) => return Err(error),
            }
        }
    });
    blocks.fuse().boxed()
}

/// The part of a range that lies in its first chunk.
pub(super) fn first_part(&Range { start, end }: &Range<u64>) -> Range<u64> {
    start..end.min((start + 1).next_multiple_of(CHUNK_LEN))
}

/// Reads `range` of the stored bytes. `open` reads a range within one chunk.
fn read(
    range: Range<u64>,
    budget: Arc<Semaphore>,
    window: usize,
    open: impl Fn(Range<u64>) -> Blocks + Send + 'static,
) -> Blocks {
    let reader = Reader {
        open,
        budget,
        front: stream::empty().boxed(),
        ahead: VecDeque::new(),
        window,
        rest: range,
    };
    let blocks = stream::try_unfold(reader, |mut reader| async {
        Ok(reader.next().await?.map(|block| (block, reader)))
    });
    blocks.fuse().boxed()
}

struct Reader<F> {
    open: F,
    budget: Arc<Semaphore>,
    front: Blocks,
    ahead: VecDeque<(Range<u64>, Fetch)>,
    window: usize,
    /// The bytes that have not been requested.
    rest: Range<u64>,
}

impl<F: Fn(Range<u64>) -> Blocks> Reader<F> {
    async fn next(&mut self) -> Result<Option<Bytes>, TierError> {
        loop {
            if let Some(block) = self.front.try_next().await? {
                self.fetch_ahead();
                return Ok(Some(block));
            }
            // Returns its memory before the next wait.
            self.front = stream::empty().boxed();
            self.window = (2 * self.window).clamp(1, STREAMS_MAX - 1);
            self.front = match self.ahead.pop_front() {
                Some((range, mut task)) => match task.join_next().await {
                    Some(Ok(Ok(blocks))) => blocks,
                    // The cause may have passed, and the blocks before a damaged one are wanted.
                    _ => (self.open)(range),
                },
                None if self.rest.is_empty() => return Ok(None),
                None => {
                    let range = first_part(&self.rest);
                    self.rest.start = range.end;
                    (self.open)(range)
                }
            };
        }
    }

    fn fetch_ahead(&mut self) {
        while self.ahead.len() < self.window && !self.rest.is_empty() {
            let range = first_part(&self.rest);
            let size = (range.end - range.start).next_multiple_of(BLOCK_LEN);
            let size = u32::try_from(size).expect("at most a chunk");
            let Ok(lease) = Arc::clone(&self.budget).try_acquire_many_owned(size) else {
                return;
            };
            let (blocks, mut task) = ((self.open)(range.clone()), JoinSet::new());
            task.spawn(Tally::inherit(async move {
                let blocks: Vec<Bytes> = blocks.try_collect().await?;
                let leased = move |block| {
                    let _held = &lease;
                    Ok(block)
                };
                Ok(stream::iter(blocks).map(leased).boxed())
            }));
            self.rest.start = range.end;
            self.ahead.push_back((range, task));
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[derive(Default)]
    struct Tier {
        requests: Vec<Range<u64>>,
        running: usize,
        peak: usize,
    }

    /// A read whose blocks name their range. The request that starts at `bad` fails `times` times.
    fn start(
        range: Range<u64>,
        budget: &Arc<Semaphore>,
        (bad, times): (u64, usize),
    ) -> (Blocks, Arc<Mutex<Tier>>) {
        let tier = Arc::new(Mutex::new(Tier::default()));
        let shared = Arc::clone(&tier);
        let open = move |range: Range<u64>| {
            let tier = Arc::clone(&shared);
            let response = async move {
                let attempt = {
                    let mut tier = tier.lock();
                    tier.requests.push(range.clone());
                    tier.running += 1;
                    tier.peak = tier.peak.max(tier.running);
                    tier.requests.iter().filter(|it| **it == range).count()
                };
                tokio::time::sleep(Duration::from_secs(1)).await;
                tier.lock().running -= 1;
                match range.start == bad && attempt <= times {
                    true => Err(TierError::Unavailable("down".to_owned())),
                    false => Ok(format!("{range:?}").into()),
                }
            };
            stream::once(response).boxed()
        };
        (read(range, Arc::clone(budget), 0, open), tier)
    }

    fn budget_of(chunks: usize) -> Arc<Semaphore> {
        Arc::new(Semaphore::new(chunks * CHUNK_LEN as usize))
    }

    #[tokio::test(start_paused = true)]
    async fn chunks_arrive_in_order_and_in_parallel_within_the_budget() {
        let range = 5..99 * CHUNK_LEN + 7;
        let wanted = (0..100).map(|index| {
            let (start, end) = (index * CHUNK_LEN, (index + 1) * CHUNK_LEN);
            Bytes::from(format!("{:?}", start.max(range.start)..end.min(range.end)))
        });
        for (chunks, peaks) in [(0, 1..=1), (4, 3..=5), (1000, 16..=STREAMS_MAX)] {
            let budget = budget_of(chunks);
            let (blocks, tier) = start(range.clone(), &budget, (7 * CHUNK_LEN, chunks.min(1)));
            let blocks: Vec<_> = blocks.try_collect().await.unwrap();
            assert_eq!(blocks, wanted.clone().collect::<Vec<_>>());
            let tier = tier.lock();
            assert!(peaks.contains(&tier.peak), "{chunks}: {}", tier.peak);
            assert_eq!(tier.requests.len(), 100 + chunks.min(1));
            assert_eq!(budget.available_permits(), chunks * CHUNK_LEN as usize);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_chunk_that_keeps_failing_ends_the_read_in_its_place() {
        let (blocks, _) = start(0..9 * CHUNK_LEN, &budget_of(9), (5 * CHUNK_LEN, 2));
        let results: Vec<_> = blocks.map(|block| block.is_ok()).collect().await;
        assert_eq!(results, [true, true, true, true, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_abandoned_read_wastes_one_chunk_and_returns_its_memory() {
        let budget = budget_of(9);
        let (mut blocks, tier) = start(0..9 * CHUNK_LEN, &budget, (0, 0));
        blocks.try_next().await.unwrap();
        tokio::time::sleep(Duration::from_secs(60)).await;
        drop(blocks);
        assert_eq!(tier.lock().requests.len(), 2);
        assert_eq!(budget.available_permits(), 9 * CHUNK_LEN as usize);
    }
}
