//! Clients of the systems outside a cluster: tiers, S3 buckets and webhooks.
