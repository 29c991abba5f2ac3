//! Allocation of ports that enclosure processes keep across restarts.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self as unix, UnixDatagram};

use anyhow::{Result, bail};
use enfilade_host::os;
use enfilade_meta::env::Env;
use parking_lot::Mutex;

/// Ports below this are often taken by services.
const LOWEST: u64 = 10_000;

/// The start of Linux's default ephemeral port range.
const OUTGOING_DEFAULT: u64 = 32_768;

const ATTEMPTS: u32 = 2_000;

/// The reservations of this process, which last until it exits.
static RESERVED: Mutex<Vec<UnixDatagram>> = Mutex::new(Vec::new());

/// Keeps [`free`] from choosing `port` again, in this process or in another one, although the port
/// stays unbound until its enclosure runs. Returns false if the port is already reserved.
///
/// A reservation is an abstract socket: like the port, it belongs to the network namespace.
pub(crate) fn reserve(port: u16) -> bool {
    let name = unix::SocketAddr::from_abstract_name(format!("enfilade-port-{port}"));
    match name.and_then(|name| UnixDatagram::bind_addr(&name)) {
        Ok(socket) => {
            RESERVED.lock().push(socket);
            true
        }
        Err(error) => error.kind() != ErrorKind::AddrInUse,
    }
}

/// Finds free loopback ports by binding them, and reserves them.
///
/// The ports lie below the ephemeral range, so that an outgoing connection cannot take one while
/// its process is down.
///
/// # Errors
/// When too few ports are free.
pub(crate) fn free(count: usize, env: &Env) -> Result<Vec<SocketAddr>> {
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok();
    let outgoing = range.and_then(|text| text.split_ascii_whitespace().next()?.parse().ok());
    let span = outgoing.unwrap_or(OUTGOING_DEFAULT).saturating_sub(LOWEST);
    let mut found = Vec::with_capacity(count);
    for _ in 0..ATTEMPTS {
        if found.len() == count {
            break;
        }
        let port = if span < 1_000 {
            0
        } else {
            LOWEST + env.random.next_u64() % span
        };
        let port = u16::try_from(port).unwrap_or(0);
        if port != 0 && !reserve(port) {
            continue;
        }
        let bound = os::bind((Ipv4Addr::LOCALHOST, port).into()).and_then(|s| s.local_addr());
        found.extend(
            bound
                .ok()
                .filter(|bound| port != 0 || reserve(bound.port())),
        );
    }
    if found.len() < count {
        bail!("cannot find {count} free ports on the loopback interface");
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::TcpListener;
    use std::process::Command;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use super::*;

    /// Without reservations, 360 random ports contain a duplicate in 94 % of runs.
    #[test]
    fn separate_calls_return_distinct_ports() {
        let env = Env::real();
        let addresses: Vec<_> = (0..120).flat_map(|_| free(3, &env).unwrap()).collect();
        let distinct: BTreeSet<_> = addresses.iter().collect();
        assert_eq!(distinct.len(), 360);
        assert!(!reserve(addresses[0].port()));
        TcpListener::bind(addresses[0]).unwrap();
    }

    #[test]
    fn a_free_port_can_be_bound_while_another_thread_starts_processes() {
        let (env, done) = (Env::real(), AtomicBool::new(false));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    Command::new("true").status().unwrap();
                }
            });
            let bind = |_| {
                // The pause lets each attempt meet a different child process.
                std::thread::sleep(Duration::from_micros(200));
                TcpListener::bind(free(1, &env).ok()?[0]).ok()
            };
            let bound = (0..100).filter_map(bind).count();
            done.store(true, Ordering::Relaxed);
            assert_eq!(bound, 100);
        });
    }
}
