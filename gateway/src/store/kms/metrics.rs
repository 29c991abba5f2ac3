//! The metric of Vault.

use prometheus::IntGauge;

pub(super) fn failing() -> IntGauge {
    let help = "1 if the last request to Vault, or the last renewal of its token, failed.";
    IntGauge::new("enfilade_vault_failing", help).expect("the name is valid")
}
