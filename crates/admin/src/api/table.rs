//! The table of the routes below `/admin/v1`. The router, the permissions and the OpenAPI
//! description are all derived from it.

use std::sync::{Arc, LazyLock};

use axum::handler::Handler;
use axum::routing::{self, MethodFilter, MethodRouter};
use http::Method;

use super::openapi::body::{Body, Describe, Signature};
use super::routes::Admin;
use super::{buckets, cluster, hardware, identity, metadata, openapi, remotes, tenants, tiering};

/// A section of the description, and the modules whose routes it has.
type Section = (&'static str, &'static [fn() -> Vec<Route>]);

const SECTIONS: [Section; 7] = [
    (
        "Cluster",
        &[
            cluster::status::routes,
            cluster::clock::routes,
            cluster::directory::routes,
            cluster::events::routes,
            cluster::jobs::routes,
            cluster::join::routes,
            cluster::keyring::routes,
            cluster::security::routes,
            cluster::settings::routes,
            cluster::upgrade::routes,
            openapi::routes,
        ],
    ),
    (
        "Hardware",
        &[
            hardware::chains::routes,
            hardware::classes::routes,
            hardware::drives::routes,
            hardware::enclosures::routes,
            hardware::labels::routes,
            hardware::moves::routes,
            hardware::plans::routes,
            hardware::stops::routes,
            hardware::volumes::routes,
        ],
    ),
    (
        "Metadata",
        &[
            metadata::groups::routes,
            metadata::inline_moves::routes,
            metadata::recovery::routes,
        ],
    ),
    (
        "Buckets",
        &[
            buckets::catalog::routes,
            buckets::nas::routes,
            buckets::nas_servers::routes,
            buckets::replication::routes,
            buckets::search::routes,
        ],
    ),
    (
        "Tiers and remotes",
        &[
            remotes::routes,
            tiering::objects::routes,
            tiering::tier_audit::routes,
            tiering::tier_moves::routes,
            tiering::tier_rules::routes,
        ],
    ),
    (
        "Tenants",
        &[
            tenants::activity::routes,
            tenants::qos::routes,
            tenants::quotas::routes,
            tenants::traffic::routes,
        ],
    ),
    ("Identities", &[identity::routes]),
];

/// Every route.
pub(super) static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let mut all = Vec::new();
    for (section, modules) in SECTIONS {
        let routes = modules.iter().flat_map(|routes| routes());
        all.extend(routes.map(|route| Route { section, ..route }));
    }
    all
});

/// The permission that a caller needs, from the weakest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    /// Only credentials. The handler authorizes the request.
    Authenticated,
    /// For routes that change nothing, and reveal neither secrets nor object keys.
    Read,
    Write,
}

impl Access {
    /// The access for a method on a resource. Requests are authorized before they are routed, so
    /// these routes all need the same; if they differ, the strictest applies.
    pub(super) fn of(method: &Method, resource: &str) -> Self {
        let routes = ROUTES.iter();
        let routes = routes.filter(|route| route.method == *method && route.resource() == resource);
        routes
            .map(|route| route.access)
            .max()
            .unwrap_or(Self::Write)
    }

    /// The action in policies.
    pub(super) const fn action(self) -> Option<&'static str> {
        match self {
            Self::Authenticated => None,
            Self::Read => Some("admin:Read"),
            Self::Write => Some("admin:Write"),
        }
    }
}

/// A method and a path, with its handler and its description.
pub(super) struct Route {
    pub(super) method: Method,
    /// The path below `/admin/v1`.
    pub(super) path: String,
    pub(super) access: Access,
    /// Whether the cluster token opens the route.
    pub(super) admits_peers: bool,
    pub(super) handler: MethodRouter<Arc<Admin>>,
    pub(super) section: &'static str,
    /// Markdown, whose first sentence is the summary.
    pub(super) about: &'static str,
    /// The name and the meaning of each query parameter.
    pub(super) query: Vec<(&'static str, &'static str)>,
    /// The status and the cause of each error that is particular to the route.
    pub(super) errors: Vec<(u16, &'static str)>,
    pub(super) request: Option<Describe>,
    /// `None` for an internal route.
    pub(super) response: Option<Describe>,
}

/// A GET route, whose response is described by the handler's type.
pub(super) fn get<H, T: 'static, A>(path: &str, access: Access, handler: H) -> Route
where
    H: Handler<T, Arc<Admin>> + Signature<A>,
{
    Route {
        response: H::RESPONSE,
        ..internal(Method::GET, path, access, handler)
    }
}

/// A POST route, whose bodies are described by the handler's type.
pub(super) fn post<H, T: 'static, A>(path: &str, access: Access, handler: H) -> Route
where
    H: Handler<T, Arc<Admin>> + Signature<A>,
{
    Route {
        request: H::REQUEST,
        response: H::RESPONSE,
        ..internal(Method::POST, path, access, handler)
    }
}

/// A route for Enfilade's own use, whose bodies are not described.
pub(super) fn internal<H, T: 'static>(
    method: Method,
    path: &str,
    access: Access,
    handler: H,
) -> Route
where
    H: Handler<T, Arc<Admin>>,
{
    let filter = MethodFilter::try_from(method.clone()).expect("the method is GET or POST");
    Route {
        method,
        path: path.to_owned(),
        access,
        admits_peers: false,
        handler: routing::on(filter, handler),
        section: "",
        about: "",
        query: Vec::new(),
        errors: Vec::new(),
        request: None,
        response: None,
    }
}

impl Route {
    /// The resource in policies: the first segment of the path.
    pub(super) fn resource(&self) -> &str {
        self.path.split('/').nth(1).unwrap_or_default()
    }

    pub(super) fn about(self, about: &'static str) -> Self {
        Self { about, ..self }
    }

    /// Lets other processes call the route with the cluster token. It must have no parameters.
    pub(super) fn for_peers(self) -> Self {
        Self {
            admits_peers: true,
            ..self
        }
    }

    pub(super) fn query(mut self, name: &'static str, meaning: &'static str) -> Self {
        self.query.push((name, meaning));
        self
    }

    pub(super) fn fails(mut self, status: u16, cause: &'static str) -> Self {
        self.errors.push((status, cause));
        self
    }

    /// Names the request body of a handler that parses it itself.
    pub(super) fn takes<T: Body>(mut self) -> Self {
        self.request = Some(T::describe);
        self
    }

    /// Names the response body of a handler that encodes it itself.
    pub(super) fn returns<T: Body>(mut self) -> Self {
        self.response = Some(T::describe);
        self
    }
}
