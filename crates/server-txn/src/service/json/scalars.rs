//! Keys, values, tokens and 64-bit numbers in JSON.

use std::fmt;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use kiva_txn_service::TxnError;
use kiva_txn_service::token::bad_token;
use serde::de::{self, Deserialize, Deserializer, Visitor};

/// Form of all keys and values of a request and its response.
#[derive(Clone, Copy, Default, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum KeyEncoding {
    #[default]
    Text,
    Base64,
}

impl KeyEncoding {
    pub(super) fn decode(self, text: String) -> Result<Bytes, TxnError> {
        match self {
            Self::Text => Ok(text.into()),
            Self::Base64 => BASE64_STANDARD.decode(text).map(Bytes::from).map_err(|_| {
                TxnError::invalid("a key or value is not Base64 with `+`, `/` and padding")
            }),
        }
    }

    pub(super) fn encode(self, bytes: &[u8]) -> Result<String, TxnError> {
        match self {
            Self::Text => str::from_utf8(bytes).map(str::to_owned).map_err(|_| {
                TxnError::invalid(r#"a key or value is not UTF-8: ask for "encoding": "base64""#)
            }),
            Self::Base64 => Ok(BASE64_STANDARD.encode(bytes)),
        }
    }
}

pub(super) fn encode_token(token: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(token)
}

/// Returns the bytes of a token; none without one.
pub(super) fn decode_token(text: Option<String>) -> Result<Bytes, TxnError> {
    let Some(text) = text else { return Ok(Bytes::new()) };
    let token = BASE64_URL_SAFE_NO_PAD.decode(text).ok().filter(|token| !token.is_empty());
    token.map(Bytes::from).ok_or_else(bad_token)
}

/// Whole number, written as a number or as a string. JavaScript rounds numbers above 2^53, and
/// every timestamp is one.
#[derive(Clone, Copy)]
pub(super) struct JsonInteger(i128);

impl JsonInteger {
    /// Converts the number to the type of the field `name`.
    pub(super) fn get<T: TryFrom<i128>>(self, name: &str) -> Result<T, TxnError> {
        T::try_from(self.0).map_err(|_| {
            let kind = std::any::type_name::<T>();
            TxnError::invalid(format!("`{name}` is outside the range of its type, {kind}"))
        })
    }
}

impl<'de> Deserialize<'de> for JsonInteger {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(IntegerVisitor).map(Self)
    }
}

struct IntegerVisitor;

const NO_INTEGER: &str = "expected a whole number of at most 64 bits, in decimal";

impl Visitor<'_> for IntegerVisitor {
    type Value = i128;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a whole number, or a string of digits")
    }

    fn visit_u64<E>(self, number: u64) -> Result<i128, E> {
        Ok(number.into())
    }

    fn visit_i64<E>(self, number: i64) -> Result<i128, E> {
        Ok(number.into())
    }

    /// Refuses fractions, and integers that the parser has rounded.
    fn visit_f64<E: de::Error>(self, _: f64) -> Result<i128, E> {
        Err(E::custom(NO_INTEGER))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<i128, E> {
        text.parse().map_err(|_| E::custom(NO_INTEGER))
    }
}
