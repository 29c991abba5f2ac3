//! The attributes that clients give their objects, and that every read must return.

use anyhow::{Result, ensure};

use super::Scenario;
use super::setup::CLASS;
use crate::client::{Request, Response};
use crate::plan::Item;
use crate::world::{Host, trace};

#[derive(Clone, Default)]
pub(super) struct Attributes {
    /// The value of the user metadata, and the subtype of the content. Empty if there is none.
    label: String,
    tags: usize,
    is_encrypted: bool,
    names_class: bool,
}

impl Attributes {
    /// Adds their headers to the first request of a write.
    pub(super) fn add_to(&self, mut request: Request) -> Request {
        if !self.label.is_empty() {
            request = request.header("x-amz-meta-label", &self.label);
            request = request.header("content-type", format_args!("text/{}", self.label));
        }
        if self.tags > 0 {
            let tags = (0..self.tags).map(|number| format!("t{number}={}", self.label));
            request = request.header("x-amz-tagging", Vec::from_iter(tags).join("&"));
        }
        if self.is_encrypted {
            request = request.header("x-amz-server-side-encryption", "AES256");
            trace::mark(Item::Encryption);
        }
        if self.names_class {
            request = request.header("x-amz-storage-class", CLASS);
            trace::mark(Item::Classes);
        }
        request
    }
}

impl Scenario {
    /// Chooses the attributes of the write with this number.
    pub(super) fn choose_attributes(&self, number: u64) -> Attributes {
        Attributes {
            label: format!("w{number}"),
            tags: self.pick(&[0, 0, 1, 2]),
            is_encrypted: self.plan.has(Item::Encryption) && self.chance(50),
            names_class: self.plan.has(Item::Classes) && self.is_disturbed.get() && self.chance(20),
        }
    }

    /// Compares the headers of a successful read with the write that it returns.
    pub(super) fn check_attributes(&self, response: &Response, gateway: Host) -> Result<()> {
        let model = self.model.borrow();
        let write = model.writes.get(response.header("etag"));
        let write = write.filter(|_| response.status.is_success());
        let given = write.map(|write| &write.attributes);
        let Some(given) = given.filter(|given| !given.label.is_empty()) else {
            return Ok(());
        };
        let text_if = |holds: bool, text: String| if holds { text } else { String::new() };
        let mut expected = vec![
            ("x-amz-meta-label", given.label.clone()),
            ("content-type", format!("text/{}", given.label)),
            (
                "x-amz-tagging-count",
                text_if(given.tags > 0, given.tags.to_string()),
            ),
        ];
        // The other cluster has classes and keys of its own.
        if gateway != Host::SECOND {
            let encryption = text_if(given.is_encrypted, "AES256".to_owned());
            expected.push(("x-amz-server-side-encryption", encryption));
            let has_moved = self.plan.has(Item::TierMoves) || self.agenda.borrow().has_converted;
            if !has_moved && (given.names_class || !self.plan.has(Item::Classes)) {
                let class = text_if(given.names_class, CLASS.to_owned());
                expected.push(("x-amz-storage-class", class));
            }
        }
        for (name, value) in expected {
            let found = response.header(name);
            ensure!(found == value, "{name} is {found:?} instead of {value:?}");
        }
        Ok(())
    }
}
