//! Health probes and Prometheus metrics. They accept any method.

use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use hyper::StatusCode;
use hyper::header::CONTENT_TYPE;
use prometheus::{Encoder as _, TextEncoder};

use super::error::AdminError;
use super::routes::{Admin, Routes};

pub(super) fn routes() -> Routes {
    Routes::new()
        .route("/health", any(ready))
        .route("/health/ready", any(ready))
        .route("/health/started", any(started))
        .route("/health/live", any(live))
        .route("/metrics", any(metrics))
}

async fn ready(State(admin): State<Arc<Admin>>) -> (StatusCode, &'static str) {
    match admin.unready().await {
        None => (StatusCode::OK, "ready\n"),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}

async fn started(State(admin): State<Arc<Admin>>) -> (StatusCode, &'static str) {
    match admin.ready.get() {
        Some(()) => (StatusCode::OK, "started\n"),
        None => (StatusCode::SERVICE_UNAVAILABLE, "starting\n"),
    }
}

async fn live() -> &'static str {
    "live\n"
}

async fn metrics(State(admin): State<Arc<Admin>>) -> Result<Response, AdminError> {
    let mut bytes = Vec::new();
    let mut families = admin.registry.gather();
    families.extend(enfilade_cluster::metrics::registry().gather());
    let encoded = admin.health_metrics().and_then(|health| {
        families.extend(health);
        // Anyone can read open metrics, so they must not name users.
        let name_users = admin.access.names_users();
        families.extend(admin.quota_metrics(name_users)?);
        if admin.s3.get().is_some() {
            families.extend(admin.activity.metrics(name_users)?);
        }
        TextEncoder::new().encode(&families, &mut bytes)
    });
    if let Err(error) = encoded {
        tracing::error!(%error, "failed to encode metrics");
        return Err(AdminError::internal("failed to encode metrics"));
    }
    Ok(([(CONTENT_TYPE, prometheus::TEXT_FORMAT)], bytes).into_response())
}
