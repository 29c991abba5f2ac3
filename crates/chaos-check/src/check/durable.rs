//! Checks durability: no read or audit returned a stale, missing or wrong value.

use std::collections::BTreeMap;

use super::Finding;
use super::register::Register;

/// Checks each read of each key independently.
pub fn check(registers: &BTreeMap<&str, Register<'_>>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (key, register) in registers {
        for read in &register.reads {
            if let Err((kind, text)) = register.judge(read) {
                let text = format!("{key:?}: operation {} read {text}", read.number);
                findings.push(Finding::new(kind, text));
            }
        }
    }
    findings
}
