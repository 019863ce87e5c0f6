//! Functions of JSON documents.

pub(super) mod cast;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use bytes::Bytes;

use super::EvalType;
use super::kernel::{Call, Kernel, collect, total, unary};
use super::row::{Row, strict};
use crate::column::{Column, Element, Value};
use crate::context::Context;
use crate::error::{Error, Result, code};
use crate::json::edit::{self, Edit};
use crate::json::{self, Json, Path, order};
use crate::limits::MEMORY_MAX;
use crate::tipb::ScalarFuncSig::{self, *};

/// Takes the value of an option, or else makes the result of the function `NULL`.
macro_rules! or_null {
    ($option:expr) => {
        match $option {
            Some(value) => value,
            None => return Ok(None),
        }
    };
}

/// Compiles a function; `None` if it belongs to another module.
pub(super) fn compile(signature: ScalarFuncSig, call: &mut Call<'_>) -> Result<Option<Kernel>> {
    let kernel = match signature {
        InJson => is_in(call),
        JsonExtractSig => extract(call),
        JsonUnquoteSig => unquote(call),
        JsonTypeSig => type_name(call),
        JsonSetSig => modify(call, edit::set),
        JsonInsertSig => modify(call, edit::insert),
        JsonReplaceSig => modify(call, edit::replace),
        JsonRemoveSig => remove(call),
        JsonMergeSig => merge(call),
        JsonObjectSig => object(call),
        JsonArraySig => array(call),
        JsonValidJsonSig => is_valid_type(call, true),
        JsonContainsSig => contains(call),
        JsonArrayAppendSig => modify(call, edit::append),
        JsonMergePatchSig => merge_patch(call),
        JsonLengthSig => length(call),
        JsonValidStringSig => is_valid(call),
        JsonValidOthersSig => is_valid_type(call, false),
        JsonMemberOfSig => member_of(call),
        _ => return Ok(None),
    };
    kernel.map(Some)
}

/// Meaning of an argument.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Document,
    Path,
    Text,
}

/// Arguments in one row, read as documents and paths.
struct Arguments<'a> {
    row: Row<'a>,
    /// Valid constant paths, which are parsed once.
    paths: &'a [Option<Path>],
}

impl<'a> Arguments<'a> {
    fn count(&self) -> usize {
        self.row.count()
    }

    fn bytes(&self, position: usize) -> Result<Option<&'a Bytes>> {
        self.row.get(position)
    }

    fn json(&self, position: usize) -> Result<Option<Json<'a>>> {
        self.bytes(position)?.map(|it| Json::decode(it)).transpose()
    }

    /// Returns a value for a document, in which `NULL` becomes `null`.
    fn value(&self, position: usize) -> Result<Json<'a>> {
        Ok(self.json(position)?.unwrap_or(Json::Null))
    }

    fn path(&self, position: usize) -> Result<Option<Cow<'a, Path>>> {
        match &self.paths[position] {
            Some(path) => Ok(Some(Cow::Borrowed(path))),
            None => self.bytes(position)?.map(|it| Path::parse(it).map(Cow::Owned)).transpose(),
        }
    }

    /// Returns the paths in every `step`th argument after the first; `None` if one is `NULL`.
    fn paths(&self, step: usize) -> Result<Option<Vec<Cow<'a, Path>>>> {
        (1..self.count()).step_by(step).map(|position| self.path(position)).collect()
    }

    /// Returns the first argument, or its value at the path in an optional other one.
    fn narrowed(&self, path: usize) -> Result<Option<Json<'a>>> {
        let root = or_null!(self.json(0)?);
        if path < self.count() { or_null!(self.path(path)?).find(root) } else { Ok(Some(root)) }
    }
}

/// Compiles a function whose arguments have these roles, by their position.
fn function<R: Element>(
    call: &mut Call<'_>,
    role: fn(usize) -> Role,
    evaluate: impl Fn(&Arguments<'_>, &mut Context) -> Result<Option<R>> + 'static,
) -> Result<Kernel> {
    call.convert(|position, argument| match role(position) {
        Role::Document => argument.into_type(EvalType::Json),
        Role::Path | Role::Text => argument.into_type(EvalType::String),
    })?;
    let paths =
        Vec::from_iter(call.arguments.iter().enumerate().map(|(position, argument)| {
            match (role(position), argument.as_constant()) {
                (Role::Path, Some(Value::Bytes(text))) => Path::parse(&text).ok(),
                _ => None,
            }
        }));
    Ok(Box::new(move |columns, rows, context| {
        collect_bounded(rows, |row| {
            evaluate(&Arguments { row: Row::new(columns, row), paths: &paths }, context)
        })
    }))
}

/// Applies a function whose result may be large, because its argument may be a large constant.
fn bounded(convert: impl Fn(&[u8]) -> Result<Bytes> + 'static) -> Kernel {
    Box::new(move |columns, rows, _| {
        let values = Bytes::values(&columns[0])?;
        // TiDB sends a JSON constant as the cast of a string, which is parsed once for a batch.
        let rows = if values.is_single() { rows.min(1) } else { rows };
        collect_bounded(rows, |row| values.get(row).map(|it| convert(it)).transpose())
    })
}

fn collect_bounded<R: Element>(
    rows: usize,
    mut value: impl FnMut(usize) -> Result<Option<R>>,
) -> Result<Column> {
    let mut size = 0;
    collect(rows, |row| {
        let result = value(row)?;
        size += result.clone().map_or(0, |it| it.value().size());
        if size > MEMORY_MAX {
            Err(Error::TooLarge { what: "result of a function", limit: MEMORY_MAX })
        } else {
            Ok(result)
        }
    })
}

fn documents(_: usize) -> Role {
    Role::Document
}

fn document_and_paths(position: usize) -> Role {
    if position == 0 { Role::Document } else { Role::Path }
}

fn within_depth(document: Bytes) -> Result<Option<Bytes>> {
    Json::decode(&document)?.check_depth()?;
    Ok(Some(document))
}

fn extract(call: &mut Call<'_>) -> Result<Kernel> {
    call.require(call.arguments.len() >= 2)?;
    function(call, document_and_paths, |row, _| {
        json::extract(or_null!(row.json(0)?), &or_null!(row.paths(1)?))
    })
}

fn unquote(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([EvalType::String])?;
    Ok(unary(|text: &Bytes, _| {
        Ok(Some(match json::unquote(text)? {
            Cow::Borrowed(part) => text.slice_ref(part),
            Cow::Owned(unescaped) => unescaped.into(),
        }))
    }))
}

fn type_name(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([EvalType::Json])?;
    Ok(unary(|document: &Bytes, _| Ok(Some(Bytes::from(Json::decode(document)?.type_name())))))
}

/// `JSON_VALID` of a string.
fn is_valid(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([EvalType::String])?;
    Ok(total(|text: &Bytes| i64::from(json::is_valid(text))))
}

/// `JSON_VALID` of a type whose values are all valid, or none.
fn is_valid_type(call: &Call<'_>, is_valid: bool) -> Result<Kernel> {
    call.require(call.arguments.len() == 1)?;
    Ok(strict(move |_, _| Ok(Some(i64::from(is_valid)))))
}

fn length(call: &mut Call<'_>) -> Result<Kernel> {
    call.require(matches!(call.arguments.len(), 1 | 2))?;
    function(call, document_and_paths, |row, _| {
        Ok(row.narrowed(1)?.map(|value| value.container().map_or(1, |it| it.count() as i64)))
    })
}

fn contains(call: &mut Call<'_>) -> Result<Kernel> {
    call.require(matches!(call.arguments.len(), 2 | 3))?;
    let role = |position| if position == 2 { Role::Path } else { Role::Document };
    function(call, role, |row, _| {
        let part = or_null!(row.json(1)?);
        Ok(Some(i64::from(order::contains(or_null!(row.narrowed(2)?), part)?)))
    })
}

fn member_of(call: &mut Call<'_>) -> Result<Kernel> {
    call.require(call.arguments.len() == 2)?;
    function(call, documents, |row, _| {
        Ok(Some(i64::from(order::is_member(or_null!(row.json(0)?), or_null!(row.json(1)?))?)))
    })
}

/// `IN`, which cannot use a set because equality of numbers has a tolerance.
fn is_in(call: &mut Call<'_>) -> Result<Kernel> {
    call.require(!call.arguments.is_empty())?;
    function(call, documents, |row, _| {
        let wanted = or_null!(row.json(0)?);
        let mut otherwise = Some(0);
        for position in 1..row.count() {
            match row.json(position)? {
                Some(value) if order::are_equal(wanted, value)? => return Ok(Some(1_i64)),
                Some(_) => {}
                None => otherwise = None,
            }
        }
        Ok(otherwise)
    })
}

/// Returns whether a document counts as true: it is not the number zero.
pub(super) fn truth() -> Kernel {
    unary(|document: &Bytes, _| {
        Ok(Some(i64::from(!order::are_equal(Json::decode(document)?, Json::Int(0))?)))
    })
}

fn array(call: &mut Call<'_>) -> Result<Kernel> {
    function(call, documents, |row, _| {
        let elements = (0..row.count()).map(|position| row.value(position));
        within_depth(json::array(&elements.collect::<Result<Vec<_>>>()?)?)
    })
}

fn object(call: &mut Call<'_>) -> Result<Kernel> {
    call.require(call.arguments.len().is_multiple_of(2))?;
    let role = |position| if position % 2 == 0 { Role::Text } else { Role::Document };
    function(call, role, |row, _| {
        let members = (0..row.count()).step_by(2).map(|position| {
            let message = "JSON documents may not contain NULL member names.";
            let key =
                row.bytes(position)?.ok_or_else(|| Error::sql(code::JSON_NULL_KEY, message))?;
            Ok((&key[..], row.value(position + 1)?))
        });
        within_depth(json::object(members.collect::<Result<_>>()?)?)
    })
}

/// Compiles a function of a document and pairs of a path and a value, which apply in turn.
fn modify(call: &mut Call<'_>, edit: Edit) -> Result<Kernel> {
    call.require(call.arguments.len() % 2 == 1)?;
    let role = |position| if position % 2 == 1 { Role::Path } else { Role::Document };
    function(call, role, move |row, _| {
        let mut document = or_null!(row.bytes(0)?).clone();
        for (path, position) in or_null!(row.paths(2)?).iter().zip((2..).step_by(2)) {
            document = edit(Json::decode(&document)?, path, row.value(position)?)?;
        }
        within_depth(document)
    })
}

fn remove(call: &mut Call<'_>) -> Result<Kernel> {
    call.require(call.arguments.len() >= 2)?;
    function(call, document_and_paths, |row, _| {
        let mut document = or_null!(row.bytes(0)?).clone();
        for path in or_null!(row.paths(1)?) {
            document = edit::remove(Json::decode(&document)?, &path)?;
        }
        Ok(Some(document))
    })
}

fn merge(call: &mut Call<'_>) -> Result<Kernel> {
    function(call, documents, |row, context| {
        let values = (0..row.count()).map(|position| row.json(position));
        let merged = edit::merge(&or_null!(values.collect::<Result<Option<Vec<_>>>>()?))?;
        let message = "JSON_MERGE is deprecated and will be removed in a future release.";
        context.warn(code::DEPRECATED_SYNTAX, message.to_owned());
        Ok(Some(merged))
    })
}

/// `JSON_MERGE_PATCH`. A patch other than an object replaces all before it, even `NULL`.
fn merge_patch(call: &mut Call<'_>) -> Result<Kernel> {
    call.require(!call.arguments.is_empty())?;
    function(call, documents, |row, _| {
        let mut target = row.bytes(0)?.cloned();
        for position in 1..row.count() {
            target = match (target, row.json(position)?) {
                (Some(target), Some(patch)) => Some(edit::patch(Json::decode(&target)?, patch)?),
                (None, Some(Json::Object(_))) => None,
                _ => row.bytes(position)?.cloned(),
            };
        }
        Ok(target)
    })
}
