//! A JSON tree that keeps duplicate keys, so that they can be refused with their position.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use super::PolicyError;

pub(super) enum Json {
    Null,
    /// A number or a boolean, as text.
    Scalar(String),
    String(String),
    Array(Vec<Json>),
    Object(Vec<(String, Json)>),
}

impl Json {
    /// The members of an object without duplicate keys.
    pub(super) fn members(&self, field: &str) -> Result<&[(String, Json)], PolicyError> {
        let Self::Object(members) = self else {
            return Err(PolicyError::new(field, "must be a JSON object"));
        };
        let mut seen = BTreeSet::new();
        match members.iter().find(|(key, _)| !seen.insert(key)) {
            Some((key, _)) => Err(PolicyError::new(field, format!("{key:?} appears twice"))),
            None => Ok(members),
        }
    }

    /// The elements of a non-empty array. Any other value stands for an array of itself.
    pub(super) fn elements(&self, field: &str) -> Result<&[Json], PolicyError> {
        match self {
            Self::Array(items) if items.is_empty() => {
                Err(PolicyError::new(field, "must not be empty"))
            }
            Self::Array(items) => Ok(items),
            other => Ok(std::slice::from_ref(other)),
        }
    }

    pub(super) fn string(&self, field: &str) -> Result<&str, PolicyError> {
        match self {
            Self::String(text) => Ok(text),
            _ => Err(PolicyError::new(field, "must be a string")),
        }
    }

    /// Parses one string, or each of an array of strings.
    pub(super) fn each<T>(
        &self,
        field: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Vec<T>, PolicyError> {
        let one = |item: &Json| parse(item.string(field)?).map_err(|e| PolicyError::new(field, e));
        self.elements(field)?.iter().map(one).collect()
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(Json::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Scalar(value.to_string()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Json, E> {
        Ok(Json::Scalar(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Json, E> {
        Ok(Json::Scalar(value.to_string()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Json, E> {
        Ok(Json::Scalar(value.to_string()))
    }

    fn visit_str<E>(self, value: &str) -> Result<Json, E> {
        Ok(Json::String(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Json, A::Error> {
        let items = std::iter::from_fn(|| seq.next_element().transpose());
        items.collect::<Result<_, _>>().map(Json::Array)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Json, A::Error> {
        let members = std::iter::from_fn(|| map.next_entry().transpose());
        members.collect::<Result<_, _>>().map(Json::Object)
    }
}
