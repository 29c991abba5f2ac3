//! The files of `console/`, embedded in the binary.

macro_rules! embed {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("../../../../console/", $name))),)*]
    };
}

/// The name and the text of each file. A test compares this list with the folder.
const FILES: &[(&str, &str)] = embed![
    "app/frame.js",
    "app/login.js",
    "app/providers.js",
    "app/routes.js",
    "app/theme.js",
    "cluster/actions.js",
    "cluster/add.js",
    "cluster/chain-map.js",
    "cluster/chains.js",
    "cluster/chart.js",
    "cluster/details.js",
    "cluster/events.js",
    "cluster/growth.js",
    "cluster/hardware.js",
    "cluster/jobs.js",
    "cluster/model.js",
    "cluster/overview.js",
    "cluster/plan.js",
    "cluster/repairs.js",
    "cluster/replace.js",
    "css/base.css",
    "css/cluster.css",
    "css/components.css",
    "icon.svg",
    "index.html",
    "lib/api.js",
    "lib/dialog.js",
    "lib/dom.js",
    "lib/form.js",
    "lib/format.js",
    "lib/icons.js",
    "lib/poll.js",
    "lib/router.js",
    "lib/storage.js",
    "lib/table.js",
    "lib/toast.js",
    "lib/ui.js",
    "main.js",
    "pages/access.js",
    "pages/activity-tables.js",
    "pages/activity.js",
    "pages/bucket.js",
    "pages/buckets.js",
    "pages/classes.js",
    "pages/common.js",
    "pages/configuration.js",
    "pages/conversion.js",
    "pages/dry-run.js",
    "pages/extraction.js",
    "pages/identity-actions.js",
    "pages/lifecycle.js",
    "pages/limits.js",
    "pages/media.js",
    "pages/moves.js",
    "pages/nas.js",
    "pages/object-actions.js",
    "pages/object.js",
    "pages/objects.js",
    "pages/pages.css",
    "pages/policies.js",
    "pages/protection.js",
    "pages/qos.js",
    "pages/quotas.js",
    "pages/replication.js",
    "pages/rules.js",
    "pages/s3.js",
    "pages/search-export.js",
    "pages/search-filters.js",
    "pages/search.js",
    "pages/tags.js",
    "pages/tenants.js",
    "pages/tiers.js",
    "pages/transfer.js",
    "pages/uploads.js",
    "pages/users.js",
];

/// Returns the content type and the text of a file.
pub(crate) fn find(name: &str) -> Option<(&'static str, &'static str)> {
    let (_, text) = FILES.iter().find(|(embedded, _)| *embedded == name)?;
    Some((content_type(name)?, text))
}

fn content_type(name: &str) -> Option<&'static str> {
    match name.rsplit_once('.')?.1 {
        "html" => Some("text/html; charset=utf-8"),
        "js" => Some("text/javascript; charset=utf-8"),
        "css" => Some("text/css; charset=utf-8"),
        "svg" => Some("image/svg+xml"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    #[test]
    fn every_file_that_a_browser_loads_is_embedded() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../console");
        let (mut folders, mut found) = (vec![root.clone()], BTreeSet::new());
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                let name = path.strip_prefix(&root).unwrap().to_str().unwrap();
                if path.is_dir() && name != "node_modules" {
                    folders.push(path);
                } else if content_type(name).is_some() && name != "eslint.config.js" {
                    found.insert(name.to_owned());
                }
            }
        }
        let embedded = FILES.iter().map(|(name, _)| (*name).to_owned());
        assert_eq!(found, embedded.collect(), "update FILES");
    }
}
