//! Alerts: every rule links to its runbook and fires in a promtool test.

use std::fs;
use std::path::Path;

use super::Finding;

const RULES: &str = "grafana/prometheus/alerts.yml";
const TESTS: &str = "grafana/prometheus/alerts_test.yml";
const RUNBOOKS: &str = "docs/operations/alerts.md";

/// Alerts without a link, a runbook or a test, and runbooks without an alert.
pub(crate) fn complete(root: &Path) -> Vec<Finding> {
    let read = |path: &str| fs::read_to_string(root.join(path)).expect("the file is there");
    compare(&read(RULES), &read(TESTS), &read(RUNBOOKS))
}

fn compare(rules: &str, tests: &str, runbooks: &str) -> Vec<Finding> {
    let alerts = after(rules, "- alert: ");
    let sections = after(runbooks, "## ");
    let mut findings = Vec::new();
    for &(line, name) in &alerts {
        let link = format!("runbook_url: {RUNBOOKS}#{}", name.to_lowercase());
        let mut rule = rules
            .lines()
            .skip(line)
            .take_while(|text| !text.contains("- alert: "));
        let mut report = |text: String| findings.push(Finding::new(RULES, line, text));
        if !rule.any(|text| text.trim() == link) {
            report(format!("{name} lacks the annotation `{link}`"));
        }
        if !sections.iter().any(|(_, title)| *title == name) {
            report(format!("{name} has no section in {RUNBOOKS}"));
        }
        // A test names the link only among the annotations of an alert that it expects to fire.
        if !tests.lines().any(|text| text.trim() == link) {
            report(format!("{name} fires in no test of {TESTS}"));
        }
    }
    for (line, title) in sections {
        if !alerts.iter().any(|(_, name)| *name == title) {
            let text = format!("{title} is not an alert of {RULES}");
            findings.push(Finding::new(RUNBOOKS, line, text));
        }
    }
    findings
}

/// The number and the remainder of each line that starts with `prefix`.
fn after<'a>(text: &'a str, prefix: &str) -> Vec<(usize, &'a str)> {
    (1..)
        .zip(text.lines())
        .filter_map(|(number, line)| Some((number, line.trim().strip_prefix(prefix)?)))
        .collect()
}

#[test]
fn an_alert_without_link_runbook_or_test_and_a_stray_runbook_are_found() {
    let link = "runbook_url: docs/operations/alerts.md#good";
    let rules = format!("- alert: Bad\n- alert: Good\n  {link}\n");
    let tests = format!("alertname: Bad\nexp_alerts: []\nalertname: Good\n{link}\n");
    let found = compare(&rules, &tests, "## Good\n## Stray\n");
    let places: Vec<(&str, usize)> = found
        .iter()
        .map(|finding| (finding.path.as_str(), finding.line))
        .collect();
    assert_eq!(places, [(RULES, 1), (RULES, 1), (RULES, 1), (RUNBOOKS, 2)]);
}
