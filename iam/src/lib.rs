//! Identities and access policies.
