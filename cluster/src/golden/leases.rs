//! Pinned bytes of the leases of views (level 5).

use std::time::Duration;

use enfilade_meta::api::level::Level;
use enfilade_meta::api::watch::{LeaseHolder, WatchQuery};
use enfilade_meta::call::{Answer, Call};
use enfilade_placement::GatewayId;

use super::Lines;

#[test]
fn the_calls_about_leases_stay_as_they_are() {
    let query = WatchQuery {
        since: 1,
        wait: Duration::from_secs(2),
        have: 3,
    };
    let holder = LeaseHolder {
        gateway: GatewayId::new(4),
        in_force: 5,
    };
    let mut lines = Lines::default();
    for (name, call) in [
        ("lease", Call::Lease(query, holder)),
        ("in-force", Call::InForce),
    ] {
        assert_eq!(call.since(), Level::FIFTH);
        lines.add(name, &call);
    }
    lines.add("in-force-answer", &Answer::InForce);
    lines.compare("level5-leases.txt");
}
