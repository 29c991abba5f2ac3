//! Derives the verdict of a status from its findings.

use super::codes::{self, Code};
use crate::model::Status;
use crate::model::health::Severity;
use crate::model::health::{ClientService, Finding};

/// The codes that any absent drive brings about.
const FOLLOW_HARDWARE: [Code; 3] = [
    codes::SHARDS_MISSING,
    codes::FRAGMENTS_MISSING,
    codes::VOLUMES_SUSPENDED,
];

impl Finding {
    pub(crate) fn is(&self, code: Code) -> bool {
        self.code == code.name
    }

    /// Makes it a consequence, if the subject has a finding of its own.
    pub(crate) fn perhaps_due_to(self, subject: String) -> Self {
        let cause = Some(subject);
        Self { cause, ..self }
    }

    pub(crate) fn with_detail(self, detail: String) -> Self {
        let detail = Some(detail);
        Self { detail, ..self }
    }
}

impl Status {
    /// Adds findings of one kind about the whole cluster.
    pub(crate) fn add(&mut self, code: Code, problems: impl IntoIterator<Item = String>) {
        let found = problems.into_iter().map(|problem| code.found(problem));
        self.findings.extend(found);
    }

    /// The texts of the faults that make the cluster unhealthy.
    pub fn failures(&self) -> Vec<String> {
        self.texts(Severity::Failure)
    }

    /// The texts of the conditions that only need attention.
    pub fn warnings(&self) -> Vec<String> {
        self.texts(Severity::Warning)
    }

    fn texts(&self, severity: Severity) -> Vec<String> {
        let all = self.findings.iter().filter(|it| it.severity == severity);
        all.map(Finding::text).collect()
    }

    /// Sets all that follows from the findings. It may be repeated after more were added.
    pub(crate) fn conclude(&mut self) {
        link_causes(&mut self.findings);
        self.findings.sort_by_key(|finding| finding.severity);
        self.healthy = self.failures().is_empty();
        let mut clients = ClientService::default();
        for code in self.findings.iter().filter_map(|it| Code::named(&it.code)) {
            clients.reads = clients.reads.max(code.clients.reads);
            clients.writes = clients.writes.max(code.clients.writes);
        }
        self.clients = Some(clients);
    }
}

/// Keeps a finding's cause only if that is at fault itself, so that no finding is hidden behind
/// none.
fn link_causes(findings: &mut [Finding]) {
    let subjects = |codes: &[Code]| {
        let found = (findings.iter()).filter(|it| codes.iter().any(|code| it.is(*code)));
        Vec::from_iter(found.map(|it| it.subject.clone()))
    };
    let down = subjects(&[codes::ENCLOSURE_DOWN]);
    let ended = subjects(&[codes::PROCESS_ENDED]);
    let failed = subjects(&[codes::DRIVE_FAILED]);
    let full = subjects(&[codes::CLUSTER_FULL]);
    let hardware = [&down, &ended, &failed].into_iter().flatten().next();
    for finding in findings {
        let own = finding.cause.take();
        finding.cause = if finding.is(codes::PROCESS_ENDED) {
            Some(finding.subject.clone()).filter(|it| down.contains(it))
        } else if FOLLOW_HARDWARE.iter().any(|code| finding.is(*code)) {
            hardware.cloned()
        } else if finding.is(codes::DRIVE_FULL) {
            full.first().cloned()
        } else {
            own.filter(|it| down.contains(it) || ended.contains(it))
        };
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::health::{Service, remove_details};

    fn concluded(findings: Vec<Finding>) -> Status {
        let mut status = Status {
            findings,
            ..Status::default()
        };
        status.conclude();
        status
    }

    #[test]
    fn a_consequence_needs_its_cause_and_the_worst_finding_decides_for_clients() {
        let finding = |code: Code, subject| code.of(subject, code.name.to_owned());
        let silent = |id| {
            finding(codes::REPLICA_SILENT, "partition 1").perhaps_due_to(format!("enclosure {id}"))
        };
        let status = concluded(vec![
            finding(codes::SCRUB_LATE, "drive a"),
            finding(codes::PROCESS_ENDED, "enclosure 1"),
            finding(codes::ENCLOSURE_DOWN, "enclosure 1"),
            silent(1),
            silent(2),
            finding(codes::SHARDS_MISSING, "cluster"),
            finding(codes::DRIVE_FULL, "drive b"),
        ]);
        let causes = status.findings.iter().filter(|it| it.cause.is_none());
        assert_eq!(
            Vec::from_iter(causes.map(|it| it.code.as_str())),
            [
                "enclosure_down",
                "replica_silent",
                "drive_full",
                "scrub_late"
            ]
        );
        assert_eq!((status.failures().len(), status.warnings().len()), (6, 1));
        assert_eq!(status.clients, Some(ClientService::default()));
        let stopping = [codes::NO_LEADER, codes::CLUSTER_FULL];
        let status = concluded(stopping.map(|it| finding(it, "cluster")).into());
        let clients = status.clients.unwrap();
        assert_eq!(
            (clients.reads, clients.writes),
            (Service::Some, Service::None)
        );
    }

    #[test]
    fn no_detail_of_any_finding_survives_its_removal() {
        let with_detail = |code: &Code| code.found("it".into()).with_detail(": a/secret".into());
        let status = concluded(codes::OF_STATUS.iter().map(with_detail).collect());
        assert_eq!(status.failures()[0], "it: a/secret");
        let mut json = json!(status);
        remove_details(&mut json);
        assert!(!json.to_string().contains("secret"));
        assert_eq!(json["findings"][0]["problem"], "it");
    }
}
