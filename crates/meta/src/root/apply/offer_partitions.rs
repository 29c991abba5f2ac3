//! Chooses the node that loads each partition after a restore (PROTOCOLS 9).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use enfilade_placement::{Enclosure, EnclosureId, EnclosureState};

use super::restore::recovering;
use crate::api::key::RowPrefix;
use crate::api::loading::{Loading, Offer};
use crate::api::restore::Recovery;
use crate::api::root::{Partition, RootReply};
use crate::root::keys::{self, Kind};
use crate::root::state::{ApplyError, State, not_found};
use crate::rows::Table;
use crate::typed;

/// Records offers. Once no enclosure in service is awaited and the offers cover all keys, it
/// creates the partitions, each with one replica. Nodes repeat their last command until then.
pub(super) fn apply(
    state: &mut State<'_, '_>,
    enclosure: EnclosureId,
    offers: &[Offer],
    complete: bool,
) -> Result<RootReply, ApplyError> {
    let recovery = recovering(state)?;
    let is_open = typed::is_empty(state.rows(), Table::Root, &keys::all(Kind::Partition))?;
    let loading = state.load::<Loading>(&keys::single(Kind::Loading))?;
    let Some(mut loading) = loading.filter(|_| is_open) else {
        return Ok(RootReply::Done);
    };
    let known = state.load::<Enclosure>(&keys::enclosure(enclosure))?;
    known.ok_or_else(|| not_found(format!("enclosure {enclosure}")))?;
    for offer in offers {
        state.set(keys::offer(enclosure, offer), &(enclosure, offer))?;
    }
    if !complete {
        return Ok(RootReply::Done);
    }
    loading.awaited.remove(&enclosure);
    state.set(keys::single(Kind::Loading), &loading)?;
    for id in loading.awaited {
        let known = state.load::<Enclosure>(&keys::enclosure(id))?;
        if known.is_some_and(|one| one.state != EnclosureState::Out) {
            return Ok(RootReply::Done);
        }
    }
    let span = keys::all(Kind::Offer);
    let rows = typed::collect::<(EnclosureId, Offer)>(state.rows(), Table::Root, &span, usize::MAX);
    let (offered, all): (Vec<_>, Vec<_>) = rows?.into_iter().unzip();
    let Some((chosen, backup_ms)) = choose(&all) else {
        return Ok(RootReply::Done);
    };
    for key in offered {
        state.unset(key)?;
    }
    for (host, offer) in chosen {
        state.set(keys::offer(*host, offer), &(host, offer))?;
        let partition = Partition {
            id: offer.partition,
            epoch: offer.range.epoch,
            start: offer.range.start.clone(),
            end: offer.range.end.clone(),
            replicas: vec![*host],
            change: state.head.root_replicas.1,
        };
        state.set(keys::partition(partition.id), &partition)?;
    }
    state.set_recovery(Some(Recovery {
        backup_ms: backup_ms.min(recovery.backup_ms),
        ..recovery
    }));
    Ok(RootReply::Done)
}

/// The newest offers whose ranges cover all keys, and the time up to which they have every change.
/// Among equal offers, the node with the fewest bytes so far gets the partition.
fn choose(all: &[(EnclosureId, Offer)]) -> Option<(Vec<&(EnclosureId, Offer)>, u64)> {
    let mut by_start = BTreeMap::<&RowPrefix, Vec<&(EnclosureId, Offer)>>::new();
    for one in all {
        by_start.entry(&one.1.range.start).or_default().push(one);
    }
    // The offers after which the remaining keys can be covered too.
    let mut usable = BTreeMap::<&RowPrefix, Vec<&(EnclosureId, Offer)>>::new();
    for (start, offers) in by_start.iter().rev() {
        let mut offers = offers.clone();
        offers.retain(|one| (one.1.range.end.as_ref()).is_none_or(|end| usable.contains_key(end)));
        usable.extend((!offers.is_empty()).then_some((*start, offers)));
    }
    let (mut chosen, mut loads) = (Vec::new(), BTreeMap::<EnclosureId, u64>::new());
    let mut oldest = u64::MAX;
    let first = RowPrefix::default();
    let mut next = Some(&first);
    while let Some(start) = next {
        let best = *usable.get(start)?.iter().max_by_key(|(host, offer)| {
            (offer.index, Reverse((loads.get(host).copied(), *host)))
        })?;
        let (host, offer) = best;
        let load = loads.entry(*host).or_default();
        *load = load.saturating_add(offer.bytes);
        let equal = usable[start]
            .iter()
            .filter(|(_, other)| other.index == offer.index);
        oldest = equal.map(|(_, other)| other.saved_ms).max()?.min(oldest);
        next = offer.range.end.as_ref();
        chosen.push(best);
    }
    Some((chosen, oldest))
}

#[cfg(test)]
mod tests {
    use enfilade_placement::{BucketId, PartitionId};

    use super::*;
    use crate::backup::changes::Range;

    /// Offers are (host, first bucket, next bucket or 0, index). Returns (host, first bucket).
    fn chosen(offers: &[(u32, u32, u32, u64)]) -> Option<(Vec<(u32, u32)>, u64)> {
        let row = |at: u32| (at > 0).then(|| RowPrefix::of_bucket(BucketId::new(at.into())));
        let offer = |&(host, start, end, index): &(u32, u32, u32, u64)| {
            let offer = Offer {
                partition: PartitionId::new(start),
                range: Range {
                    start: row(start).unwrap_or_default(),
                    end: row(end),
                    ..Range::default()
                },
                index,
                bytes: 1,
                saved_ms: index,
            };
            (EnclosureId::new(host), offer)
        };
        let all = Vec::from_iter(offers.iter().map(offer));
        let (chosen, time) = choose(&all)?;
        let place = |(host, offer): &(EnclosureId, Offer)| (host.get(), offer.partition.get());
        Some((chosen.into_iter().map(place).collect(), time))
    }

    #[test]
    fn the_newest_states_that_cover_all_keys_are_spread_over_their_nodes() {
        let newest = [
            (1, 0, 5, 9),
            (2, 0, 5, 8),
            (1, 5, 0, 3),
            (2, 5, 0, 4),
            (3, 0, 0, 7),
        ];
        assert_eq!(chosen(&newest), Some((vec![(1, 0), (2, 5)], 4)));
        let equal = [1, 2].map(|host| [(host, 0, 1, 0), (host, 1, 2, 0), (host, 2, 0, 0)]);
        let spread = vec![(1, 0), (2, 1), (1, 2)];
        assert_eq!(chosen(equal.as_flattened()), Some((spread, 0)));
    }

    #[test]
    fn a_split_whose_child_is_missing_is_undone_and_a_gap_is_not_accepted() {
        let undone = [(1, 0, 5, 9), (1, 0, 7, 6), (2, 7, 0, 20)];
        assert_eq!(chosen(&undone), Some((vec![(1, 0), (2, 7)], 6)));
        assert_eq!(chosen(&[(1, 0, 5, 9), (2, 7, 0, 20)]), None);
        assert_eq!(chosen(&[]), None);
    }
}
