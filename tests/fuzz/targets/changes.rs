//! Fuzzes the logs of saved changes. Checksums would hide random frames from the reader, so the
//! input describes them, three bytes each, after the length at which the last file is torn.
#![no_main]

use enfilade_meta::api::encoding::decode;
use enfilade_meta::backup::changes::{Chain, Change, Frame, Kind, Point};
use enfilade_meta::backup::file::Writer;

/// The indexes of the points that a restore would find.
fn points(chain: &Chain) -> Vec<u64> {
    let (mut command, mut points) = (0, Vec::new());
    let read = chain.read_log(0, &mut |change| {
        match change {
            Change::Command(index, _) => assert!(index > std::mem::replace(&mut command, index)),
            Change::Point(point) => points.push(point.place.index),
        }
        Ok(true)
    });
    assert!(read.is_ok() && points.is_sorted());
    points
}

fn check(input: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
    let _ = decode::<Frame>(input);
    let Some((torn, frames)) = input.split_first() else {
        return Ok(());
    };
    let folder = tempfile::tempdir()?;
    let chain = Chain::within(folder.path(), Default::default(), Default::default());
    std::fs::create_dir_all(&chain.folder)?;
    let mut file = (0, Kind::Start);
    let mut writer = Writer::create(&chain.path(file))?;
    for &[kind, first, second] in frames.as_chunks().0.iter().take(64) {
        let index = u64::from(first);
        let frame = match kind % 4 {
            0 => {
                drop(writer);
                file = (index, Kind::Log);
                writer = Writer::create(&chain.path(file))?;
                continue;
            }
            1 => Frame::Commands(vec![(index.to_be_bytes().into(), vec![second])]),
            2 => Frame::Commands(vec![(vec![first; usize::from(second % 10)], Vec::new())]),
            _ => {
                let mut point = Point::default();
                point.place.index = index;
                Frame::Point(point)
            }
        };
        writer.add(&frame)?;
    }
    drop(writer);
    let mut bytes = std::fs::read(chain.path(file))?;
    bytes.truncate(bytes.len().saturating_sub(usize::from(*torn)));
    std::fs::write(chain.path(file), bytes)?;
    let before = points(&chain);
    assert!(before.is_empty() || chain.last_point(0).is_some());
    chain.mend(file)?;
    assert_eq!(points(&chain), before);

    std::fs::write(chain.path((0, Kind::Base)), input)?;
    std::fs::write(chain.path((256, Kind::Log)), input)?;
    let _ = chain.last_point(u64::MAX);
    let _ = (chain.head(0), chain.read_base(0, &mut |_, _| Ok(())));
    Ok(())
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    check(input).expect("a temporary folder can be written");
});
