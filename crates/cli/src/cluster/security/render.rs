//! The output of `enfilade security`.

use enfilade_admin::model::security::{Authorities, OpenClient, SecurityState};
use enfilade_gateway::ingress::Exposure;

use crate::cluster::events::time;
use crate::render::{printable, table};

pub(super) fn state(state: &SecurityState) -> String {
    let list = |all: &[String]| match all {
        [] => "none".to_owned(),
        _ => all.join(", "),
    };
    let plaintext = match state.open {
        true => format!(
            "any host; after `security close`: {}",
            plaintext_from(state)
        ),
        false => plaintext_from(state),
    };
    let metrics = if state.open { "any host" } else { "loopback" };
    let audit = match state.audit {
        Some(true) => "on",
        Some(false) => "off",
        None => "as each process is configured",
    };
    let certificate = state.certificate.as_ref();
    let certificate =
        certificate.map(|it| format!("{}, until {}", list(&it.names), time(it.expires_ms)));
    let lines = [
        ("plaintext from", plaintext),
        ("open metrics", metrics.to_owned()),
        ("trusted proxies", list(&state.trusted_proxies)),
        ("domain", list(state.domain.as_slice())),
        ("further names", list(&state.names)),
        ("own certificate", list(certificate.as_slice())),
        ("audit log", audit.to_owned()),
        ("Vault", list(state.vault.as_slice())),
        ("Vault key", list(state.vault_key.as_slice())),
    ];
    let next = state
        .next_authority_ms
        .map(|at| ("new authority from", time(at)));
    let line = |(name, value): (&str, String)| format!("{name:<19} {}\n", printable(&value));
    let settings: String = lines.into_iter().chain(next).map(line).collect();
    settings
        + &clients(
            state.clients.iter(),
            "These clients rely on an open cluster:",
        )
}

fn plaintext_from(state: &SecurityState) -> String {
    [&["loopback".to_owned()][..], &state.plaintext_from]
        .concat()
        .join(", ")
}

fn clients<'a>(clients: impl Iterator<Item = &'a OpenClient>, heading: &str) -> String {
    let mut rows = vec![["CLIENT", "AGENT", "LAST SEEN"].map(str::to_owned).to_vec()];
    rows.extend(clients.map(|it| vec![it.to_string(), printable(&it.agent), time(it.last_ms)]));
    match rows.len() {
        1 => String::new(),
        _ => format!("\n{heading}\n{}", table(&rows)),
    }
}

pub(super) fn closed(state: &SecurityState) -> String {
    let is_refused = |it: &&OpenClient| !it.is_in_named_network || it.uses == Exposure::Metrics;
    format!(
        "Plaintext is served only to {}, and metrics need credentials beyond loopback.\n{}",
        plaintext_from(state),
        clients(
            state.clients.iter().filter(is_refused),
            "These clients are refused from now on:"
        )
    )
}

pub(super) fn rotation(state: &SecurityState) -> String {
    let (from, deadline) = match state.next_authority_ms {
        Some(at) => (format!("takes over at {}", time(at)), "Before then"),
        None => ("has taken over".to_owned(), "Now"),
    };
    format!(
        "The new authority {from}.\n{deadline}, give all clients, shares and load balancers the \
         output of `enfilade security ca`,\nand repeat `enfilade monitoring`. Mounted NAS volumes \
         fetch it during an overlap.\n"
    )
}

/// A PEM file. Its readers skip the comments.
pub(super) fn authorities(authorities: &Authorities) -> String {
    let admin = printable(&authorities.admin);
    let s3 = printable(authorities.s3.as_deref().unwrap_or("https://GATEWAY:9000"));
    let pem = authorities.pem.lines().map(|line| printable(line) + "\n");
    format!(
        "# The certificate authority of this cluster. Save this output as enfilade-ca.crt.
#
# AWS CLI and boto3:
#   export AWS_ENDPOINT_URL={s3} AWS_CA_BUNDLE=\"$PWD/enfilade-ca.crt\"
# rclone:
#   export RCLONE_S3_PROVIDER=Other RCLONE_S3_ENDPOINT={s3} RCLONE_CA_CERT=\"$PWD/enfilade-ca.crt\"
# mc:
#   mkdir -p ~/.mc/certs/CAs && cp enfilade-ca.crt ~/.mc/certs/CAs/ && mc alias set enfilade {s3}
# enfilade commands, NAS volumes and `enfilade monitoring`:
#   export ENFILADE_ADMIN={admin} ENFILADE_CA_CERT=\"$PWD/enfilade-ca.crt\"
# A browser, after importing the file as an authority: {admin}/console/
{}",
        pem.collect::<String>()
    )
}
