//! Records how a chain is cabled.

use std::collections::BTreeSet;

use enfilade_placement::{Chain, ChainId, EnclosureId};

use super::members;
use crate::api::root::{RootRefusal, RootReply};
use crate::root::state::{ApplyError, State};
use crate::root::{keys, read};

/// A ring is not a failure domain, so the volumes' spread violations are recomputed.
pub(super) fn apply(
    state: &mut State<'_, '_>,
    id: ChainId,
    closed: bool,
) -> Result<RootReply, ApplyError> {
    let known = state.load::<Chain>(&keys::chain(id))?;
    let known = known.ok_or_else(|| RootRefusal::NotFound(format!("chain {id}")))?;
    if known.closed != closed {
        state.set(keys::chain(id), &Chain { id, closed })?;
        members::respread(state, |_| true)?;
    }
    Ok(RootReply::Done)
}

/// Gives the enclosures their positions in a chain. A chain that loses its last one is removed.
pub(super) fn order(
    state: &mut State<'_, '_>,
    id: ChainId,
    enclosures: &[EnclosureId],
) -> Result<RootReply, ApplyError> {
    let (before, listed) = (
        read::topology(state.rows())?,
        BTreeSet::from_iter(enclosures),
    );
    let mut stay = before
        .enclosures
        .values()
        .filter(|one| !listed.contains(&one.id));
    let used: BTreeSet<ChainId> = stay.clone().map(|one| one.chain).collect();
    if listed.is_empty() || listed.len() < enclosures.len() {
        let text = format!("cannot order chain {id}: list each of its enclosures once");
        return Err(RootRefusal::Unfit(text).into());
    }
    if let Some(omitted) = stay.find(|one| one.chain == id) {
        let text = format!(
            "cannot order chain {id}: its enclosure {} is not listed; list it, or first order it \
             into another chain",
            omitted.id
        );
        return Err(RootRefusal::Unfit(text).into());
    }
    for (position, enclosure) in (0..).zip(enclosures) {
        let mut enclosure = state.enclosure(*enclosure)?;
        (enclosure.chain, enclosure.position) = (id, position);
        state.set(keys::enclosure(enclosure.id), &enclosure)?;
    }
    if !before.chains.contains_key(&id) {
        state.set(keys::chain(id), &Chain { id, closed: false })?;
    }
    for empty in before
        .chains
        .keys()
        .filter(|it| **it != id && !used.contains(it))
    {
        state.unset(keys::chain(*empty))?;
    }
    members::respread(state, |_| true)?;
    Ok(RootReply::Done)
}
