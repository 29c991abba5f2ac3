//! The first lines of `enfilade status`: the effect on clients, the verdict, and the causes.

use enfilade_admin::model::Status;
use enfilade_admin::model::health::Finding;
use enfilade_admin::model::health::Severity;

/// More findings of one kind become one line.
const ALIKE_MAX: usize = 3;

/// A failure comes with its impact, and with its command unless its text has one.
fn describe(finding: &Finding, others: usize) -> String {
    let mut text = finding.text();
    if others > 0 {
        text = format!("{text} (and {others} more like it)");
    }
    match (finding.severity, text.contains('`')) {
        (Severity::Warning, _) => text,
        (_, true) => format!("- {text}. {}", finding.impact),
        (_, false) => format!("- {text}. {} See `{}`.", finding.impact, finding.command),
    }
}

/// Each line with its label.
pub(crate) fn lines(status: &Status, is_whole: bool) -> Vec<(&'static str, String)> {
    let mut lines = Vec::from_iter(status.clients.map(|it| ("clients", it.to_string())));
    let verdict = if status.healthy {
        "healthy"
    } else {
        "NOT HEALTHY"
    };
    lines.push(("status", verdict.to_owned()));
    let causes = status.findings.iter();
    let causes = Vec::from_iter(causes.filter(|it| is_whole || it.cause.is_none()));
    for (index, finding) in causes.iter().enumerate() {
        let is_alike = |other: &&&Finding| other.code == finding.code;
        let alike = causes.iter().filter(is_alike).count();
        let is_merged = !is_whole && alike > ALIKE_MAX;
        if !is_merged || !causes[..index].iter().any(|other| is_alike(&other)) {
            let is_warning = finding.severity == Severity::Warning;
            let others = if is_merged { alike - 1 } else { 0 };
            lines.push((
                if is_warning { "warning" } else { "" },
                describe(finding, others),
            ));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use enfilade_admin::status::unknown;

    use super::*;

    #[test]
    fn clients_come_first_and_each_cause_has_one_line() {
        let mut status = unknown("it is away", &[]);
        let finding = |code: &str, cause: Option<&str>| Finding {
            code: code.to_owned(),
            problem: code.to_owned(),
            impact: "It hurts.".to_owned(),
            cause: cause.map(str::to_owned),
            ..status.findings[0].clone()
        };
        let mut findings = vec![finding("many", None); 24];
        findings.extend([finding("follows", Some("cluster")), finding("one", None)]);
        status.findings = findings;
        let texts = |is_whole| Vec::from_iter(lines(&status, is_whole).into_iter().map(|it| it.1));
        assert_eq!(
            texts(false),
            [
                "CANNOT READ OR WRITE",
                "NOT HEALTHY",
                "- many (and 23 more like it). It hurts. See `enfilade doctor`.",
                "- one. It hurts. See `enfilade doctor`."
            ]
        );
        assert_eq!(texts(true).len(), 28);
    }
}
