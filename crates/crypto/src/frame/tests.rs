//! Frames open only intact, in place and under their own key.

use super::*;

const FRAME: usize = PLAIN_LEN as usize;

fn plaintext(len: usize) -> Vec<u8> {
    (0..len).map(|i| (i % 251) as u8).collect()
}

fn frames(key: &DataKey, part: u16, plain: &[u8]) -> Vec<Vec<u8>> {
    let sealed = Sealer::new(key, part).seal(plain, true).unwrap();
    assert_eq!(sealed.len() as u64, stored_len(plain.len() as u64));
    let frames = sealed.chunks(STORED_LEN as usize);
    frames.map(<[u8]>::to_vec).collect()
}

fn open(opener: &mut Opener, frames: &[Vec<u8>]) -> Result<Vec<u8>, FrameError> {
    let mut plain = Vec::new();
    for (index, frame) in (0..).zip(frames) {
        let last = index + 1 == frames.len() as u64;
        plain.extend_from_slice(opener.open(Position { index, last }, &mut frame.clone())?);
    }
    Ok(plain)
}

#[test]
fn blobs_around_frame_boundaries_round_trip() {
    let key = DataKey::generate();
    for len in [0, 1, FRAME - 1, FRAME, FRAME + 1, 2 * FRAME, 3 * FRAME + 7] {
        let plain = plaintext(len);
        let frames = frames(&key, 0, &plain);
        assert_eq!(open(&mut Opener::new(key.clone()), &frames), Ok(plain));
        assert_eq!(plain_len(stored_len(len as u64)), len as u64);
    }
    assert_eq!(plain_len(stored_len(5 << 40)), 5 << 40);
}

#[test]
fn any_frame_opens_on_its_own() {
    let (key, plain) = (DataKey::generate(), plaintext(3 * FRAME));
    let mut frame = frames(&key, 0, &plain).swap_remove(1);
    let position = Position {
        index: 1,
        last: false,
    };
    let opened = Opener::new(key).open(position, &mut frame);
    assert_eq!(opened, Ok(&plain[FRAME..2 * FRAME]));
}

#[test]
fn truncated_reordered_altered_and_foreign_frames_fail() {
    let (key, plain) = (DataKey::generate(), plaintext(3 * FRAME));
    let good = frames(&key, 1, &plain);
    let again = frames(&key, 1, &plain);
    assert_ne!(good[0][SALT_LEN..], again[0][SALT_LEN..]);
    let changed = |change: &dyn Fn(&mut Vec<Vec<u8>>)| {
        let mut frames = good.clone();
        change(&mut frames);
        open(&mut Opener::new(key.clone()), &frames).err()
    };
    assert_eq!(changed(&|_| {}), None);
    assert_eq!(changed(&|all| all.truncate(2)), Some(FrameError(1)));
    assert_eq!(changed(&|all| all.swap(0, 1)), Some(FrameError(0)));
    assert_eq!(
        changed(&|all| all.push(all[2].clone())),
        Some(FrameError(2))
    );
    assert_eq!(
        changed(&|all| all[1].clone_from(&again[1])),
        Some(FrameError(1))
    );
    for len in [0, SALT_LEN, SALT_LEN + TAG_LEN, FRAME] {
        assert_eq!(changed(&|all| all[2].truncate(len)), Some(FrameError(2)));
    }
    for at in [0, 2, SALT_LEN, FRAME, FRAME + SALT_LEN + TAG_LEN - 1] {
        assert_eq!(changed(&|all| all[0][at] ^= 1), Some(FrameError(0)));
    }
    assert!(open(&mut Opener::new(DataKey::generate()), &good).is_err());
}

#[test]
fn parts_open_only_in_ascending_order() {
    let key = DataKey::generate();
    for (first, second, valid) in [(1, 2, true), (255, 256, true), (2, 1, false), (3, 3, false)] {
        let mut opener = Opener::new(key.clone());
        open(&mut opener, &frames(&key, first, b"first")).unwrap();
        let opened = open(&mut opener, &frames(&key, second, b"second"));
        assert_eq!(opened.is_ok(), valid, "{first}, {second}");
    }
}

#[test]
fn only_the_last_frame_may_be_short() {
    let mut sealer = Sealer::new(&DataKey::generate(), 0);
    assert_eq!(
        sealer.seal(&plaintext(FRAME + 1), false),
        Err(FrameError(1))
    );
}

/// Stored objects depend on this layout and key derivation.
#[test]
fn the_stored_format_does_not_change() {
    let mut frame = hex::decode(concat!(
        "0003000102030405060708090a0b0c0d",
        "350f572d607aec7a78e76db72618ce39d5acbd506bc75805"
    ))
    .unwrap();
    let position = Position {
        index: 2,
        last: true,
    };
    let opened = Opener::new(DataKey::from_bytes([7; 32])).open(position, &mut frame);
    assert_eq!(opened, Ok(&b"enfilade"[..]));
}
