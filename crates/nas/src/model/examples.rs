//! Single stories on the model's disk, bucket and clock.

use std::path::Path;
use std::time::Duration;

use enfilade_remote::RemoteError;

use super::KEEP;
use super::clients::{Action, Clients};
use super::server::Server;
use super::world::{Crash, Fault};
use crate::backing::ACCESS_ACL;
use crate::clock::Clock as _;
use crate::filesystem::New;
use crate::mark::State;

const PUBLIC: (u32, u32) = (1000, 0o644);
const SAVES: [Action; 2] = [Action::Save, Action::SaveWithBackup];

/// A server whose file `a` has the content `old` in the bucket and in a catalog.
fn synced(seed: u64, rights: (u32, u32)) -> (Server, Clients) {
    let mut server = Server::start(seed);
    let clients = server.clients.clone();
    clients.create("a", rights, b"old");
    server.sync().unwrap();
    (server, clients)
}

/// Each file with its content and its mode.
fn listing(server: &Server) -> String {
    let line = |(path, file): (String, super::check::File)| {
        let body = String::from_utf8(file.body.unwrap().into()).unwrap();
        format!("{path}={body}:{:o}", file.stat.mode & 0o7777)
    };
    Vec::from_iter(server.clients.tree().into_iter().map(line)).join(" ")
}

fn age(clients: &Clients) -> u64 {
    clients.volume.health().unwrap().data_age_seconds
}

#[test]
fn a_save_keeps_the_last_upload_and_the_age_of_its_name_across_a_restart() {
    for how in SAVES {
        let (mut server, clients) = synced(0, PUBLIC);
        for _ in 0..4 {
            clients.save("a", how, PUBLIC, b"new");
            clients.world.sleep(Duration::from_secs(30));
        }
        assert_eq!(age(&clients), 120, "{how:?}");
        server.restart(Crash::Kill);
        assert_eq!(age(&server.clients), 120, "{how:?}");
        server.clients.volume.write_catalog().unwrap();
        assert_eq!(server.restore().unwrap().outdated, ["a"]);
        assert_eq!(listing(&server), "a=old:644");
    }
}

#[test]
fn saves_after_the_catalog_are_restored_without_conflicts() {
    let (mut server, clients) = synced(0, PUBLIC);
    for (how, body) in SAVES.into_iter().zip(["second", "third"]) {
        clients.save("a", how, PUBLIC, body.as_bytes());
        server.upload_due();
    }
    server.restore().unwrap();
    assert_eq!(listing(&server), "a=third:644");
}

#[test]
fn a_reused_temporary_name_hands_nothing_on() {
    let (mut server, clients) = synced(0, PUBLIC);
    clients.rename("a", "first");
    clients.create("a", PUBLIC, b"unrelated");
    clients.rename("a", "second");
    clients.volume.write_catalog().unwrap();
    assert_eq!(server.restore().unwrap().never_uploaded, ["second"]);
    assert_eq!(listing(&server), "first=old:644");
}

#[test]
fn endless_saves_are_uploaded_even_if_each_upload_meets_one() {
    for (seed, how) in [0, 1]
        .into_iter()
        .flat_map(|seed| SAVES.map(|how| (seed, how)))
    {
        let (server, clients) = synced(seed, PUBLIC);
        clients.save("a", how, PUBLIC, b"first");
        for _ in 0..10 {
            clients.world.sleep(Duration::from_secs(29));
            clients.save("a", how, PUBLIC, b"late");
            assert!(clients.volume.pending.take(1).is_empty());
        }
        let saver = clients.clone();
        let save = move |_| {
            let is_sent = saver.world.objects.lock().keys["a"].len() > 1;
            let is_free = saver
                .volume
                .files
                .all()
                .iter()
                .all(|it| !it.state.is_locked());
            (is_sent && is_free)
                .then(|| saver.save("a", how, PUBLIC, b"last"))
                .is_some()
        };
        clients.world.sleep(Duration::from_secs(20));
        let due = clients.volume.pending.take(1).remove(0);
        clients.world.plan.lock().hook = Some(std::sync::Arc::new(save));
        clients.world.plan.lock().fault = Some((Fault::Client, 0));
        clients.volume.upload_due(&due).unwrap();
        assert_eq!(
            (listing(&server).as_str(), age(&clients)),
            ("a=last:644", 0)
        );
        let object = clients.tree().remove("a").unwrap().mark.unwrap().object;
        assert_eq!(clients.world.objects.lock().body(&object).unwrap(), "late");
    }
}

#[test]
fn an_open_file_is_uploaded_only_from_a_clone_and_is_never_freed() {
    for (seed, len, is_uploaded) in [(0, 9000, true), (0, 2 << 20, false), (1, 9000, false)] {
        let (server, clients) = synced(seed, PUBLIC);
        let _open = clients.write("a", &vec![b'x'; len]);
        server.upload_due();
        let file = clients.tree().remove("a").unwrap();
        assert_eq!(file.mark.unwrap().object.size == len as u64, is_uploaded);
        assert_eq!(
            (file.state, age(&clients) < 300),
            (State::Resident, is_uploaded)
        );
        assert!(clients.volume.migrate(clients.find("a").id, KEEP).is_err());
    }
}

/// Restores a volume after `story` has changed a public file `d/b` and its folder, and that was
/// uploaded. Returns the server, and what was closed.
fn restore_after(story: impl Fn(&Clients)) -> (Server, String) {
    let mut server = Server::start(0);
    server.clients.make("d", New::Folder(0o755), 1000).unwrap();
    server.clients.create("d/b", PUBLIC, b"old");
    server.sync().unwrap();
    story(&server.clients);
    server.upload_due();
    let closed = server.restore().unwrap().closed.join(" ");
    (server, closed)
}

#[test]
fn a_restore_closes_an_unknown_folder_and_gives_it_to_its_only_user() {
    for (second, owner) in [(1000, 1000), (1001, 0)] {
        let (server, closed) = restore_after(|it| {
            it.make("e", New::Folder(0o700), 1000).unwrap();
            it.create("e/a", PUBLIC, b"new");
            it.create("e/b", (second, 0o644), b"new");
        });
        let folder = server.clients.find("e").meta;
        assert_eq!(
            (folder.user, folder.mode & 0o777, &*closed),
            (owner, 0o700, "e")
        );
        assert_eq!(listing(&server), "d/b=old:644 e/a=new:644 e/b=new:644");
    }
}

#[test]
fn a_restore_gives_later_content_no_more_readers_than_it_had() {
    let check = |change: &dyn Fn(&Clients) -> &'static str, wanted: (&str, &str)| {
        let (server, closed) = restore_after(|it| it.volume.close(&it.write(change(it), b"new")));
        assert_eq!((&*listing(&server), &*closed), wanted);
    };
    let chmod = |it: &Clients, path, mode| it.find(path).file.set_mode(mode).map(|()| "d/b");
    check(&|it| chmod(it, "d/b", 0o4640).unwrap(), ("d/b=new:640", ""));
    let closed = ("d/b=new:600", "d/b");
    check(&|it| chmod(it, "d", 0o700).unwrap(), closed);
    let deny = |it: &Clients| {
        let file = it.find("d/b").file;
        file.set_attribute(ACCESS_ACL.as_ref(), Some(b"deny"))
            .unwrap();
        "d/b"
    };
    check(&deny, closed);
    let hide = |it: &Clients| {
        it.make("e", New::Folder(0o700), 1000).unwrap();
        it.rename("d/b", "e/b");
        "e/b"
    };
    check(&hide, closed);
}

#[test]
fn a_restore_gives_inherited_content_the_rights_of_its_former_file() {
    let (mut server, clients) = synced(0, (1001, 0o600));
    clients.save("a", Action::Save, PUBLIC, b"new");
    clients.volume.write_catalog().unwrap();
    server.restore().unwrap();
    let owner = server.clients.find("a").meta.user;
    assert_eq!((&*listing(&server), owner), ("a=old:600", 1001));
}

#[test]
fn a_recovery_recreates_lost_folders_and_overwrites_nothing() {
    let (mut server, clients) = synced(0, PUBLIC);
    clients.make("d", New::Folder(0o750), 1001).unwrap();
    clients.create("d/b", (1001, 0o640), b"first");
    server.sync().unwrap();
    clients.save("d/b", Action::Save, (1001, 0o600), b"second");
    server.upload_due();
    clients.rename("d", "e");
    server.sync().unwrap();
    let volume = &clients.volume;
    let path = Path::new("d/b");
    let states = volume.history(path, &mut Vec::new()).unwrap();
    let shown = Vec::from_iter(states.iter().map(|it| (it.kind.as_str(), it.size)));
    assert_eq!(shown, [("file", 5), ("file", 6), ("absent", 0)]);
    let recover = |at_ms, to: &str| volume.recover(path, at_ms, to.as_ref()).map(|it| it.files);
    for (at_ms, to, error) in [
        (1, "d/b", "no state"),
        (states[2].time_ms, "d/b", "did not exist"),
        (states[0].time_ms, "a", "exists"),
        (states[0].time_ms, "a/b", "no folder"),
        (states[0].time_ms, "x/b", "create the folder"),
        (states[0].time_ms, ".enfilade/b", "reserved"),
    ] {
        assert!(
            recover(at_ms, to).unwrap_err().to_string().contains(error),
            "{error}"
        );
    }
    assert_eq!(recover(states[0].time_ms, "d/b").unwrap(), 1);
    assert_eq!(recover(states[1].time_ms, "d/c").unwrap(), 1);
    let tree = "a=old:644 d/b=first:640 d/c=second:600 e/b=second:600";
    assert_eq!(listing(&server), tree);
    let folder = clients.find("d").meta;
    assert_eq!((folder.user, folder.mode & 0o777), (1001, 0o750));
}

#[test]
fn only_a_higher_epoch_fences_and_that_lasts() {
    let (mut server, clients) = synced(0, PUBLIC);
    clients.volume.look_for_successor().unwrap();
    clients.create("b", PUBLIC, b"local");
    clients.world.objects.lock().epoch += 1;
    assert!(clients.volume.follow(false).is_err() && !clients.volume.is_fenced());
    clients.volume.look_for_successor().unwrap();
    clients.world.objects.lock().epoch -= 1;
    server.restart(Crash::KeepsData);
    let clients = &server.clients;
    let id = server.clients.find("b").id;
    let refusals = [
        clients.volume.open(id, true, |_| None).err(),
        clients.volume.resize(id, 0, &|| Ok(())).err(),
        clients.make("c", New::Folder(0o700), 0).err(),
    ];
    assert_eq!(
        refusals.map(|it| it?.raw_os_error()),
        [Some(libc::EROFS); 3]
    );
    assert!(clients.volume.open(id, false, |_| None).is_ok());
}

#[test]
fn a_sparse_file_is_recalled_into_the_room_that_its_data_needs() {
    let (mut server, clients) = synced(0, PUBLIC);
    let id = clients.find("a").id;
    clients.volume.resize(id, 3 << 20, &|| Ok(())).unwrap();
    clients.filesystem.peek(|image| image.capacity = 1 << 20);
    server.sync().unwrap();
    clients.volume.migrate(id, KEEP).unwrap();
    clients.volume.close(&clients.write("a", b"new"));
    assert_eq!(clients.find("a").meta.allocated, 4096);
}

#[test]
fn the_status_has_the_cause_of_a_failing_upload_until_one_succeeds() {
    let (server, clients) = synced(0, PUBLIC);
    clients.create("b", PUBLIC, b"new");
    for cause in [Some("QuotaExceeded".to_owned()), None] {
        clients.world.objects.lock().refusal = cause.clone().map(RemoteError::Denied);
        server.upload_due();
        assert_eq!(clients.volume.health().unwrap().upload_fault, cause);
    }
}

#[test]
fn an_upload_just_after_a_catalog_is_recovered_with_no_more_readers_than_it_had() {
    for (mode, path, wanted) in [
        (0o755, "d/b", 0o644),
        (0o700, "d/b", 0o600),
        (0o755, "d/e/b", 0o644),
    ] {
        let mut server = Server::start(0);
        let clients = server.clients.clone();
        let is_new = path == "d/e/b";
        clients.make("d", New::Folder(0o755), 1000).unwrap();
        clients.create("d/b", PUBLIC, b"old");
        server.sync().unwrap();
        clients.find("d").file.set_mode(mode).unwrap();
        if is_new {
            clients.make("d/e", New::Folder(0o700), 1000).unwrap();
            clients.rename("d/b", path);
        }
        clients.volume.close(&clients.write(path, b"new"));
        clients.volume.upload(clients.find(path).id, None).unwrap();
        assert!(
            clients.world.elapsed() < Duration::from_secs(1),
            "a listing has only seconds"
        );
        clients.rename("d", "gone");
        let path = Path::new(path);
        let now_ms = clients.world.now_ms();
        let closed = clients
            .volume
            .recover(path, now_ms, path)
            .unwrap()
            .shortfalls
            .closed;
        let file = clients.tree().remove(path.to_str().unwrap()).unwrap();
        assert_eq!(
            (file.body.unwrap(), file.stat.mode & 0o777),
            ("new".into(), wanted)
        );
        assert_eq!(closed.is_empty(), wanted == 0o644);
        assert!(!is_new || clients.find("d/e").meta.mode & 0o777 == 0o700);
    }
}

#[test]
fn an_upload_whose_response_was_lost_displaces_no_newer_content_in_a_restore() {
    let (mut server, clients) = synced(0, PUBLIC);
    let id = clients.find("a").id;
    for (body, fault) in [("1st", Some((Fault::LostResponse, 0))), ("2nd", None)] {
        clients.volume.close(&clients.write("a", body.as_bytes()));
        clients.world.plan.lock().fault = fault;
        clients.volume.upload(id, None).unwrap();
    }
    clients.volume.write_catalog().unwrap();
    server.restore().unwrap();
    assert_eq!(listing(&server), "a=2nd:644");
}
