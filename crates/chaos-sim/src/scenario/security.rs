//! Changes of the security settings and of the root password, while faults are in force.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{ADMIN, GATEWAYS, Scenario};
use crate::client::{Admin, PASSWORD};

/// The names that a change gives to all certificates.
fn names(change: usize) -> Value {
    json!([format!("n{change}.example")])
}

impl Scenario {
    pub(super) async fn change_security(&self, admin: Admin) -> Result<String> {
        if self.chance(50) {
            // The processes tell passwords apart by their ids, so the clients can keep theirs.
            let request = json!({"password": PASSWORD});
            admin.post("security/root-password", request).await?;
            return Ok("root password".to_owned());
        }
        let change = self.agenda.borrow().security_changes.len();
        self.agenda.borrow_mut().security_changes.push(false);
        let request = json!({"names": names(change)});
        admin.post("security", request).await?;
        self.agenda.borrow_mut().security_changes[change] = true;
        Ok(names(change).to_string())
    }

    /// Requires that a change of the password ends, that no acknowledged setting is lost, and that
    /// the gateways have the same authority.
    pub(super) async fn check_security(&self) -> Result<()> {
        let changes = self.agenda.borrow().security_changes.clone();
        let last = changes.iter().rposition(|is_acknowledged| *is_acknowledged);
        // A request without a response may take effect at any later time.
        let in_doubt = (0..changes.len()).filter(|change| !changes[*change]);
        let mut possible = Vec::from_iter(in_doubt.map(names));
        possible.push(last.map_or(json!([]), names));
        let agree = async || {
            let (tls, authority) = (ADMIN.get("tls").await?, ADMIN.get("ca").await?);
            ensure!(tls["phase"].is_null(), "{tls}");
            for admin in GATEWAYS.map(Admin) {
                let state = admin.get("security").await?;
                ensure!(possible.contains(&state["names"]), "{state}");
                let own = admin.get("ca").await?;
                ensure!(own["pem"] == authority["pem"], "the authorities differ");
            }
            Ok(())
        };
        self.until("the processes agree on their security", agree)
            .await
    }
}
