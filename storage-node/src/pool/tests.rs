//! Buffers hide earlier bytes and never overlap; the arena reuses memory and retains little.

use super::arena::{PAGE, SEGMENT};
use super::ranges::Ranges;
use super::*;

/// Blocks of a mebibyte and its record header.
const RECORD: usize = 257;

#[test]
fn buffers_are_aligned_and_have_room() {
    for len in [0, 1, 4096, 4097, 1 << 20, 5 << 20, SEGMENT * BLOCK + 1] {
        let mut buffer = Buffer::for_overwrite(len);
        assert_eq!(buffer.len(), len);
        assert_eq!(buffer.capacity(), len.next_multiple_of(BLOCK));
        let address = buffer.address().as_ptr().cast_const();
        assert!(address.addr().is_multiple_of(BLOCK));
        buffer.fill(7);
        let frozen = buffer.freeze();
        assert_eq!((frozen.as_ptr(), frozen.len()), (address, len));
        assert_eq!(frozen.last(), (len > 0).then_some(&7));
    }
}

#[test]
fn a_buffer_shows_only_the_bytes_put_into_it() {
    let mut buffer = Buffer::with_capacity(BLOCK);
    assert!(buffer.is_empty());
    buffer.resize(BLOCK, 9);
    buffer.truncate(0);
    buffer.extend_from_slice(&[1, 2]);
    buffer.put_slice(&[3]);
    buffer.resize(5, 0);
    buffer.truncate(6);
    assert_eq!(buffer.remaining_mut(), BLOCK - 5);
    assert_eq!(buffer.freeze(), [1, 2, 3, 0, 0][..]);
}

#[test]
fn a_buffer_keeps_its_bytes_when_it_grows() {
    let (mut buffer, mut expected) = (Buffer::default(), Vec::new());
    for byte in 0..40 {
        buffer.extend_from_slice(&[byte; 1000]);
        expected.extend_from_slice(&[byte; 1000]);
    }
    assert_eq!(buffer[..], expected);
}

#[test]
fn no_two_buffers_share_a_byte() {
    let lens = [1 << 20, 100, 70_000, 300_000];
    let filled = |i: u8| {
        let mut buffer = Buffer::for_overwrite(lens[usize::from(i) % 4]);
        buffer.fill(i);
        (i, buffer)
    };
    let mut many: Vec<_> = (0..200).map(filled).collect();
    many.retain(|(i, _)| i % 3 == 0);
    many.extend((200..255).map(filled));
    for (i, buffer) in &many {
        assert!(buffer[..] == vec![*i; buffer.len()]);
    }
}

#[test]
fn any_number_of_users_is_served_and_the_excess_is_returned() {
    let arena = Arena::new(4 * PAGE * BLOCK);
    let mut extents: Vec<_> = (0..300).map(|_| arena.take(RECORD).unwrap()).collect();
    let (peak, _) = arena.resident_and_idle();
    assert!(peak <= 300 * RECORD + 4 * PAGE, "{peak}");
    for turn in 0..1000 {
        drop(extents.swap_remove(turn * 7 % 300));
        extents.push(arena.take(RECORD).unwrap());
        assert_eq!(arena.resident_and_idle().0, peak, "memory is reused");
    }
    drop(extents);
    assert_eq!(arena.resident_and_idle(), (4 * PAGE, 4 * PAGE));
    arena.set_idle_limit(0);
    assert_eq!(arena.resident_and_idle(), (0, 0));
}

#[test]
fn the_arena_does_not_grow_while_its_gaps_exceed_the_limit() {
    let arena = Arena::new(PAGE * BLOCK);
    let mut pinned: Vec<_> = (0..8 * PAGE).map(|_| arena.take(1).unwrap()).collect();
    pinned.retain(|extent| extent.start().addr().get().is_multiple_of(PAGE * BLOCK));
    assert_eq!(arena.resident_and_idle(), (8 * PAGE, 8 * PAGE - 8));
    assert!(arena.take(PAGE).is_none());
    assert!(arena.take(PAGE - 1).is_some());
}

#[test]
fn ranges_returned_in_any_order_merge_again() {
    let all = || {
        let mut all = Ranges::new();
        all.add(0..1000);
        all
    };
    let mut free = all();
    let counts = [1, 257, 17, 3, 257, 18, 19, 2].into_iter().cycle();
    let mut taken: Vec<_> = counts.map_while(|count| free.take(count)).collect();
    taken.extend(free.take_aligned(64));
    assert_eq!(taken.last(), Some(&(896..960)));
    let mut used = vec![false; 1000];
    for block in taken.iter().cloned().flatten() {
        assert!(!std::mem::replace(&mut used[block], true));
    }
    let every_other = |from: usize| taken.iter().skip(from).step_by(2);
    for range in every_other(1).chain(every_other(0)) {
        free.add(range.clone());
    }
    assert_eq!(free, all());
}
