//! A process that forks a parser for each file. Loading the executable costs several times as much
//! as the extraction of a small file. The process itself sees no byte of any file, so each parser
//! still starts clean.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use rustix::process::{Pid, WaitOptions, waitpid};

/// Takes the place of the program in the arguments of this process.
pub(super) const ARGUMENT: &str = "--fork";

/// Asks the process at the other end of `control` for a parser that serves `socket`.
pub(super) fn request(control: &UnixStream, socket: &UnixStream) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let (mut rights, sockets) = (SendAncillaryBuffer::new(&mut space), [socket.as_fd()]);
    rights.push(SendAncillaryMessage::ScmRights(&sockets));
    let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
    sendmsg(control, &[IoSlice::new(&[0])], &mut rights, flags)?;
    Ok(())
}

/// Serves the requests on the standard input, one after the other. Returns in each parser, with its
/// socket as the standard input. If a parser fails, this process ends in the same way.
#[expect(unsafe_code, reason = "std and rustix have no fork")]
pub(super) fn serve() -> io::Result<()> {
    loop {
        let socket = receive()?;
        // SAFETY: the process has one thread.
        let pid = match unsafe { libc::fork() } {
            -1 => return Err(io::Error::last_os_error()),
            // SAFETY: both descriptors are open, and nothing buffers the standard input.
            0 if unsafe { libc::dup2(socket.as_raw_fd(), 0) } == 0 => return Ok(()),
            0 => return Err(io::Error::last_os_error()),
            pid => Pid::from_raw(pid),
        };
        drop(socket);
        let ended = rustix::io::retry_on_intr(|| waitpid(pid, WaitOptions::empty()))?;
        let status = ended.map(|(_, status)| status);
        if let Some(signal) = status.and_then(|status| status.terminating_signal()) {
            // SAFETY: no handler is installed, and the signal ends the process.
            unsafe {
                libc::signal(signal, libc::SIG_DFL);
                libc::raise(signal);
            }
        }
        match status.and_then(|status| status.exit_status()) {
            Some(0) => {}
            code => std::process::exit(code.unwrap_or(1)),
        }
    }
}

fn receive() -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let (mut rights, mut byte) = (RecvAncillaryBuffer::new(&mut space), [0]);
    let mut into = [IoSliceMut::new(&mut byte)];
    recvmsg(io::stdin(), &mut into, &mut rights, RecvFlags::empty())?;
    let socket = rights.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut sockets) => sockets.next(),
        _ => None,
    });
    socket.ok_or_else(|| io::Error::other("the parent process has ended"))
}
