//! Consistency checks of a history. They share no code with the product.

pub mod available;
pub mod durable;
mod linearizable;
pub mod listing;
pub mod register;
pub mod stall;

use std::fmt;

use crate::history::{Action, Operation};

/// Prefix of the fault that records a write acknowledged with a wrong ETag.
pub const WRONG_ETAG: &str = "wrong etag:";

/// The kinds of violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// An acknowledged write is gone, or an audit read the value that it replaced.
    LostAck,
    /// A read or listing under load returned a value that an acknowledged write had replaced.
    StaleRead,
    /// Bytes, length or ETag that no write of this key has.
    WrongBytes,
    /// A key or value that had not been written yet.
    Phantom,
    /// No order of the operations on a key explains what was seen.
    NotLinearizable,
    /// The linearizability search reached its limit.
    Undecided,
    /// A listing out of order, or with a key twice.
    BadListing,
    /// An acked object could not be read in time.
    Unreadable,
    /// Writes or reads stalled for too long.
    Unavailable,
    /// The cluster's status contradicts the injected faults.
    FalseStatus,
    /// More memory, space, open files or cost to clients than promised.
    OverLimit,
    /// The ledger does not match the drives.
    Ledger,
    /// A tier holds objects that nothing references.
    Garbage,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::LostAck => "lost ack",
            Kind::StaleRead => "stale read",
            Kind::WrongBytes => "wrong bytes",
            Kind::Phantom => "phantom",
            Kind::NotLinearizable => "not linearizable",
            Kind::Undecided => "undecided",
            Kind::BadListing => "bad listing",
            Kind::Unreadable => "unreadable",
            Kind::Unavailable => "unavailable",
            Kind::FalseStatus => "false status",
            Kind::OverLimit => "over limit",
            Kind::Ledger => "inexact ledger",
            Kind::Garbage => "remote garbage",
        })
    }
}

/// One violation, with the numbers of the operations that show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub kind: Kind,
    pub text: String,
}

impl Finding {
    pub fn new(kind: Kind, text: impl Into<String>) -> Finding {
        let text = text.into();
        Finding { kind, text }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind, self.text)
    }
}

/// Runs all checks that need only the history.
pub fn all(operations: &[Operation]) -> Vec<Finding> {
    let registers = register::by_key(operations);
    let mut findings = etags(operations);
    findings.extend(durable::check(&registers));
    findings.extend(listing::check(operations, &registers));
    findings.extend(linearizable::check(operations, &registers));
    findings
}

fn etags(operations: &[Operation]) -> Vec<Finding> {
    let wrong = operations
        .iter()
        .filter_map(|operation| match &operation.action {
            Action::Fault { what } => what.strip_prefix(WRONG_ETAG),
            _ => None,
        });
    wrong
        .map(|text| Finding::new(Kind::WrongBytes, text.trim()))
        .collect()
}

#[cfg(test)]
mod tests;
