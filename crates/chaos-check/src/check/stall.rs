//! The effect of a fault on single clients: how long each one stalled, and which requests failed.

use crate::history::{Operation, Outcome};

/// The longest time within `window` in which `client` completed no request, in microseconds.
pub fn longest(operations: &[Operation], client: u32, window: (u64, u64)) -> u64 {
    let (from, to) = window;
    let served = operations
        .iter()
        .filter(|operation| operation.client == client && error(operation).is_none());
    let mut ends: Vec<u64> = served.map(|operation| operation.end).collect();
    ends.retain(|end| (from..to).contains(end));
    ends.extend([from, to]);
    ends.sort_unstable();
    let gaps = ends.windows(2).map(|pair| pair[1] - pair[0]);
    gaps.max().unwrap_or(0)
}

/// The number and the error of each request of `client` that failed within `window`.
pub fn failures(operations: &[Operation], client: u32, window: (u64, u64)) -> Vec<(u64, &str)> {
    let (from, to) = window;
    operations
        .iter()
        .filter(|operation| operation.client == client && (from..to).contains(&operation.end))
        .filter_map(|operation| Some((operation.number, error(operation)?)))
        .collect()
}

fn error(operation: &Operation) -> Option<&str> {
    match &operation.outcome {
        Outcome::Acked | Outcome::Conflict => None,
        Outcome::Refused { why } | Outcome::Unknown { why } => Some(why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Action;

    #[test]
    fn neither_errors_nor_other_clients_end_a_stall() {
        let delete = |client, end, outcome| Operation {
            number: end,
            client,
            start: 0,
            end,
            action: Action::Delete { key: "k".into() },
            outcome,
        };
        let operations = [
            delete(0, 20, Outcome::Acked),
            delete(0, 40, Outcome::Unknown { why: "503".into() }),
            delete(1, 50, Outcome::Acked),
            delete(0, 90, Outcome::Conflict),
        ];
        assert_eq!(longest(&operations, 0, (10, 100)), 70);
        assert_eq!(longest(&operations, 2, (10, 100)), 90);
        assert_eq!(failures(&operations, 0, (10, 100)), [(40, "503")]);
        assert_eq!(failures(&operations, 0, (41, 100)), []);
        assert_eq!(failures(&operations, 1, (10, 100)), []);
    }
}
