//! Documents as text.

use base64::prelude::{BASE64_STANDARD, Engine};

use super::{Json, TOO_LARGE};
use crate::error::Result;
use crate::limits::JSON_SIZE_MAX;
use crate::time::duration;
use crate::types::FieldType;

impl Json<'_> {
    pub(crate) fn to_text(self) -> Result<String> {
        let mut text = String::new();
        self.print(&mut text)?;
        Ok(text)
    }

    fn print(self, out: &mut String) -> Result<()> {
        let with_micros = |sql| FieldType { scale: Some(6), ..FieldType::new(sql) };
        let comma = |position| if position == 0 { "" } else { ", " };
        match self {
            Self::Null => *out += "null",
            Self::Bool(is_true) => *out += if is_true { "true" } else { "false" },
            Self::Int(int) => *out += &int.to_string(),
            Self::Unsigned(int) => *out += &int.to_string(),
            Self::Double(real) => *out += &double(real),
            Self::String(text) => quote(text, out),
            Self::Opaque(code, bytes) => {
                *out += &format!("\"base64:type{code}:{}\"", BASE64_STANDARD.encode(bytes));
            }
            Self::Time(sql, time) => quote(time.to_text(&with_micros(sql)).as_bytes(), out),
            Self::Duration(nanos) => {
                quote(duration::to_text(nanos, 6).as_bytes(), out);
            }
            Self::Array(array) => {
                out.push('[');
                for (position, element) in array.values().enumerate() {
                    *out += comma(position);
                    element?.print(out)?;
                }
                out.push(']');
            }
            Self::Object(object) => {
                out.push('{');
                for (position, member) in object.members().enumerate() {
                    let (key, value) = member?;
                    *out += comma(position);
                    quote(key, out);
                    *out += ": ";
                    value.print(out)?;
                }
                out.push('}');
            }
        }
        if out.len() > JSON_SIZE_MAX { Err(TOO_LARGE) } else { Ok(()) }
    }
}

/// Formats a number so that it does not look like an integer.
fn double(real: f64) -> String {
    if real != 0.0 && !(1e-15..1e15).contains(&real.abs()) {
        format!("{real:e}")
    } else if real.fract() == 0.0 {
        format!("{real:.1}")
    } else {
        real.to_string()
    }
}

fn quote(text: &[u8], out: &mut String) {
    out.push('"');
    for chunk in text.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\\' => out.extend(['\\', character]),
                '\x08' => *out += "\\b",
                '\x0C' => *out += "\\f",
                '\n' => *out += "\\n",
                '\r' => *out += "\\r",
                '\t' => *out += "\\t",
                ..' ' | '\u{2028}' | '\u{2029}' => {
                    *out += &format!("\\u{:04x}", u32::from(character));
                }
                _ => out.push(character),
            }
        }
        out.extend(chunk.invalid().iter().map(|_| "\\ufffd"));
    }
    out.push('"');
}
