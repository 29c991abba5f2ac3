//! Stories of files in use on a full disk, and of their attributes.

use std::time::Duration;

use super::server::Server;
use super::world::{Crash, Fault};
use super::{KEEP, SCANNER};
use crate::backing::Place;
use crate::clock::Clock as _;
use crate::mark::State;
use crate::owner::Name;

const SIZE: usize = 40_960;
const HOUR: Duration = Duration::from_secs(3600);
const OWNER: u32 = 1000;

/// A disk with room for the four files `a` to `d`, of which `a` is the coldest, and two stubs.
fn filled() -> Server {
    let mut server = Server::start(0);
    for name in ["x", "y", "a", "b", "c", "d"] {
        let body = name.repeat(SIZE);
        (server.clients).create(name, (OWNER, 0o644), body.as_bytes());
        server.clients.world.sleep(HOUR);
    }
    server.sync().unwrap();
    let clients = &server.clients;
    for name in ["x", "y"] {
        clients.volume.migrate(clients.find(name).id, KEEP).unwrap();
    }
    clients.filesystem.peek(|image| image.capacity = 200_000);
    server
}

impl Server {
    fn grant_all(&self) {
        for wish in self.clients.volume.recalls.take_all() {
            self.clients.volume.grant(wish).unwrap();
        }
    }

    /// Reads files whole, an hour apart.
    fn read(&self, user: u32, names: &str) {
        let volume = &self.clients.volume;
        for name in names.split(' ') {
            let opened = volume
                .open(self.clients.find(name).id, false, |_| None)
                .unwrap();
            volume.note_open(&opened, user);
            let stream = opened.active.state.lock().stream.clone();
            stream.inspect(|stream| stream.count(SIZE as u64));
            volume.close(&opened);
            self.grant_all();
            self.clients.world.sleep(HOUR);
        }
    }

    fn stubs(&self) -> String {
        let mut tree = self.clients.tree();
        tree.retain(|_, file| file.state == State::Migrated);
        Vec::from_iter(tree.into_keys()).join(" ")
    }

    fn ask(&self, user: u32, name: &str, request: (Name, Option<&[u8]>)) -> Option<i32> {
        let found = self.clients.find(name);
        let taken = (self.clients.volume).take_request((found.id, &found.file), request, user);
        self.grant_all();
        taken.err()?.raw_os_error()
    }
}

#[test]
fn one_pass_recalls_nothing_and_reorders_nothing() {
    let server = filled();
    server.read(OWNER, "y x d c b a");
    (0..3).for_each(|_| server.read(SCANNER, "y x d c b a"));
    assert_eq!(server.stubs(), "x y");
    server.read(OWNER, "x");
    assert_eq!(server.stubs(), "a y");
}

#[test]
fn repeated_use_displaces_only_colder_files() {
    let server = filled();
    server.read(OWNER, "a a x x");
    assert_eq!(server.stubs(), "b y");
    server.read(OWNER, "c d y a c d x y");
    assert_eq!(server.stubs(), "b y", "all were used since its last read");
    server.clients.world.sleep(40 * HOUR);
    server.read(OWNER, "y");
    assert_eq!(server.stubs(), "b y", "two days are no repetition");
}

#[test]
fn an_owner_recalls_and_pins_until_a_time_and_never_fills_the_volume() {
    let server = filled();
    let pin = |text: &'static str| (Name::Pin, Some(text.as_bytes()));
    assert_eq!(server.ask(1001, "x", pin("1h")), Some(libc::EPERM));
    for text in ["", "soon", "91d", "-1h"] {
        assert_eq!(server.ask(OWNER, "x", pin(text)), Some(libc::EINVAL));
    }
    assert_eq!(server.ask(OWNER, "a", pin("5h")), None);
    assert_eq!(server.ask(OWNER, "x", (Name::Recall, Some(b""))), None);
    assert_eq!(server.stubs(), "b y");
    for name in ["c", "d", "x", "y"] {
        assert_eq!(server.ask(OWNER, name, pin("30d")), None);
    }
    assert_eq!(server.stubs(), "b y");
    let clients = &server.clients;
    let found = clients.find("y");
    let refused = clients.volume.answer((found.id, &found.file), Name::Pin);
    assert!(refused.is_err(), "a pin without room has ended");
    clients.volume.free().unwrap();
    assert_eq!(server.stubs(), "b y", "the low watermark spares them");
    clients.world.sleep(5 * HOUR);
    clients.volume.free().unwrap();
    assert_eq!(server.stubs(), "a b y");
    clients.filesystem.peek(|image| image.capacity = 130_000);
    clients.volume.free().unwrap();
    assert_eq!(server.stubs(), "a b c y", "the high one does not");
}

#[test]
fn a_change_by_a_client_shows_in_the_ctime_of_a_stub() {
    let server = filled();
    let clients = &server.clients;
    let found = clients.find("x");
    let before = clients.tree()["x"].ctime;
    let chmod = || found.file.set_mode(0o600);
    clients
        .volume
        .visibly((found.id, &found.file), chmod)
        .unwrap();
    let changed = clients.tree()["x"].ctime;
    server.read(OWNER, "x x");
    assert!(before < changed);
    assert_eq!(
        (clients.tree()["x"].ctime, &*server.stubs()),
        (changed, "a y")
    );
}

#[test]
fn a_former_fork_stays_readable_after_a_crash_at_any_step_of_its_move() {
    const FORK: &str = "user.DosStream.AFP_Resource:$DATA";
    for step in 0.. {
        let mut server = filled();
        let owner = server.clients.find("a").file;
        owner.set_attribute(FORK.as_ref(), Some(b"fork\0")).unwrap();
        owner.sync().unwrap();
        let look_up = |server: &Server| {
            let root = &server.clients.volume.backing.root;
            (server.clients.volume).prepare_fork(&Place::new(root.id, "._a"), &root.file)
        };
        server.clients.world.plan.lock().fault = Some((Fault::Crash(Crash::Mixed), step));
        let is_unstruck = look_up(&server).is_ok();
        server.restart(Crash::Mixed);
        look_up(&server).unwrap();
        let file = server.clients.tree().remove("._a").unwrap();
        assert_eq!(&file.body.unwrap()[82..], b"fork");
        assert_eq!((file.stat.user, file.stat.mode & 0o777), (OWNER, 0o644));
        if is_unstruck {
            break;
        }
    }
}
