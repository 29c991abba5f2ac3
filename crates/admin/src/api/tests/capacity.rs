//! The capacity history of a running cluster.

use enfilade_meta::env::Env;

use super::identity::processes;
use super::{AdminAccess, as_root};

#[tokio::test(start_paused = true)]
async fn a_cluster_samples_once_a_day_and_then_forecasts() {
    let [admin, _] = processes(AdminAccess::default());
    let metadata = admin.metadata().unwrap();
    assert!(admin.monitor.confirm(metadata.as_ref()).await);
    let growth = async || admin.status().await.growth.unwrap();
    assert!(growth().await.to_string().starts_with("too little history"));
    let now_ms = Env::real().clock.wall_ms();
    let mut status = admin.status().await;
    for (hours_ago, absent) in [(90, 1), (72, 0), (60, 0), (48, 0), (24, 0)] {
        status.drives.absent = absent;
        status.space.as_mut().unwrap().used = (100 - hours_ago) << 20;
        let time_ms = now_ms - hours_ago * 3_600_000;
        admin.record_capacity(&status, time_ms).await.unwrap();
    }
    let history = as_root(&admin, "GET capacity", "").await.json();
    let stored = history.as_array().unwrap().iter().map(|it| &it["stored"]);
    assert!(stored.eq(&[28 << 20, 52 << 20, 76 << 20]), "{history}");
    assert!(growth().await.bytes_per_day > Some(0));
}
