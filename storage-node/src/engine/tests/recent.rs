//! Reads of files, which go through rings and keep checksums in memory, as no drive in memory does.

use std::os::unix::fs::FileExt as _;

use super::rebuild::Folder;
use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_that_was_just_read_shows_deletes_and_rot_at_once() {
    let (on, key, blob) = (Folder::new(), key(1, 0), BlobId::new(1));
    let engine = Engine::open(&on.host, on.drive(), DRIVE, None).unwrap();
    let (append, admission) = (append_of(key, 1, 1, 0..100), engine.admit(1).unwrap());
    engine.append(key, append, admission).await.unwrap();
    let read = async |stripe| {
        let range = FragmentRange {
            stripe,
            offset: 7,
            len: 100,
        };
        let blocks = engine.read(key, blob, vec![range]).await.remove(0)?;
        assert_eq!(blocks.cut(&range), Some(fragment(1, stripe).slice(7..107)));
        Ok::<(), FragmentFault>(())
    };
    for stripe in 0..100 {
        assert_eq!(read(stripe).await, Ok(()));
    }
    engine.delete(key, blob, vec![(50, 50)]).await.unwrap();
    assert_eq!(read(50).await, Err(FragmentFault::Missing));
    assert_eq!([read(49).await, read(51).await], [Ok(()), Ok(())]);
    let (name, at) = engine.locate(key, blob, 60).unwrap();
    let log = std::fs::File::options()
        .write(true)
        .open(on.path.join(name))
        .unwrap();
    // It stays corrupt when its bytes come back.
    for byte in [!fragment(1, 60)[0], fragment(1, 60)[0]] {
        log.write_all_at(&[byte], at).unwrap();
        assert_eq!(read(61).await, Ok(()));
        assert_eq!(read(60).await, Err(FragmentFault::Corrupt));
    }
    engine.close().await.unwrap();
}
