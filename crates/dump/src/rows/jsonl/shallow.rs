//! JSON parser that keeps only what a row needs. A complete [`Value`] can take a hundred times the
//! memory of its text.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// Parses a JSON text. Arrays and nested objects come back empty, and the outermost object has only
/// the members whose names `keep` accepts.
pub(super) fn parse(text: &[u8], keep: &dyn Fn(&str) -> bool) -> serde_json::Result<Value> {
    let mut parser = serde_json::Deserializer::from_slice(text);
    let value = ShallowValue { keep }.deserialize(&mut parser)?;
    parser.end()?;
    Ok(value)
}

struct ShallowValue<'a> {
    keep: &'a dyn Fn(&str) -> bool,
}

impl<'de> DeserializeSeed<'de> for ShallowValue<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ShallowValue<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Value, A::Error> {
        let mut kept = Map::new();
        while let Some(name) = members.next_key::<String>()? {
            if (self.keep)(&name) {
                kept.insert(name, members.next_value_seed(ShallowValue { keep: &|_| false })?);
            } else {
                members.next_value::<IgnoredAny>()?;
            }
        }
        Ok(Value::Object(kept))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Value, A::Error> {
        IgnoredAny.visit_seq(items).map(|_| Value::Array(Vec::new()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(text.into())
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_bool<E>(self, truth: bool) -> Result<Value, E> {
        Ok(truth.into())
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_wanted_scalars_take_memory() {
        let parse = |text: &str| parse(text.as_bytes(), &|name| name != "other");
        let text = r#"{"a": "\n", "b": [1, [2]], "c": {"a": 1}, "d": -1, "other": {"a": [3]}}"#;
        assert_eq!(parse(text).unwrap(), json!({ "a": "\n", "b": [], "c": {}, "d": -1 }));
        assert_eq!(parse(r#"[{"a": 1}, 2]"#).unwrap(), json!([]));
        for malformed in [r#"{"other": [1,]}"#, r#"{"a": 1} 2"#, "[1"] {
            assert!(parse(malformed).is_err(), "{malformed}");
        }
    }
}
