//! Changed and merged copies of documents.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::path::{Leg, Selection, descend};
use super::{Container, Json, Member, Path, TOO_LARGE, array, check_count, object};
use crate::error::{Error, Result, code};
use crate::limits::JSON_SIZE_MAX;

/// Change of the value at a path.
pub(crate) type Edit = fn(Json<'_>, &Path, Json<'_>) -> Result<Bytes>;

/// Replaces or inserts a value.
pub(crate) fn set(root: Json<'_>, path: &Path, value: Json<'_>) -> Result<Bytes> {
    if path.find(root)?.is_some() { replace(root, path, value) } else { insert(root, path, value) }
}

/// Replaces a value if it exists.
pub(crate) fn replace(root: Json<'_>, path: &Path, value: Json<'_>) -> Result<Bytes> {
    rewrite(root, path.definite_legs()?, |_| Ok(value.encode()))
}

/// Adds a value if it is missing and its parent exists. Any missing index means the end.
pub(crate) fn insert(root: Json<'_>, path: &Path, value: Json<'_>) -> Result<Bytes> {
    let Some((last, legs)) = path.definite_legs()?.split_last() else { return Ok(root.encode()) };
    rewrite(root, legs, |parent| match (last.select(parent)?, last, parent) {
        (Selection::Nothing, Leg::Index(_), _) => push(parent, value),
        (Selection::Nothing, Leg::Key(key), Json::Object(it)) => {
            object(it.members().chain([Ok((&key[..], value))]).collect::<Result<_>>()?)
        }
        _ => Ok(parent.encode()),
    })
}

/// Adds an element to the value at a path, which becomes an array if it is none.
pub(crate) fn append(root: Json<'_>, path: &Path, value: Json<'_>) -> Result<Bytes> {
    rewrite(root, path.definite_legs()?, |found| push(found, value))
}

pub(crate) fn remove(root: Json<'_>, path: &Path) -> Result<Bytes> {
    let (last, legs) = path.definite_legs()?.split_last().ok_or_else(|| {
        let message = "The path expression '$' is not allowed in this context.";
        Error::sql(code::JSON_VACUOUS_PATH, message)
    })?;
    rewrite(root, legs, |parent| match last.select(parent)? {
        Selection::Children(_, positions) => with_child(parent, positions.start, None),
        _ => Ok(parent.encode()),
    })
}

/// Changes the value at the end of the legs, and builds its ancestors anew.
fn rewrite<'a>(
    root: Json<'a>,
    legs: &[Leg],
    change: impl FnOnce(Json<'a>) -> Result<Bytes>,
) -> Result<Bytes> {
    let mut ancestors = Vec::new();
    let Some(found) = descend(root, legs, |parent, at| ancestors.push((parent, at)))? else {
        return Ok(root.encode());
    };
    ancestors.into_iter().try_rfold(change(found)?, |child, (parent, position)| {
        with_child(parent, position, Some(Json::decode(&child)?))
    })
}

/// Replaces or removes the value at a position of an array or object.
fn with_child(parent: Json<'_>, position: usize, child: Option<Json<'_>>) -> Result<Bytes> {
    if let Json::Object(it) = parent {
        let mut members: Vec<Member<'_>> = it.members().collect::<Result<_>>()?;
        let (key, _) = members.remove(position);
        members.extend(child.map(|child| (key, child)));
        return object(members);
    }
    let mut elements = parent.elements()?;
    elements.splice(position..=position, child);
    array(&elements)
}

fn push(onto: Json<'_>, value: Json<'_>) -> Result<Bytes> {
    let mut elements = onto.elements()?;
    elements.push(value);
    array(&elements)
}

/// `JSON_MERGE`: unites neighbouring objects, and joins what then is left in an array.
pub(crate) fn merge(values: &[Json<'_>]) -> Result<Bytes> {
    let are_objects =
        |one: &Json<'_>, next: &Json<'_>| matches!((one, next), (Json::Object(_), Json::Object(_)));
    let unite = |run: &[Json<'_>]| match run {
        [single] => Ok(single.encode()),
        objects => merge_objects(objects.iter().filter_map(|it| it.container())),
    };
    if values.iter().map(|it| it.size_max()).fold(0, usize::saturating_add) > JSON_SIZE_MAX {
        return Err(TOO_LARGE);
    }
    let parts: Vec<Bytes> = values.chunk_by(are_objects).map(unite).collect::<Result<_>>()?;
    if let [single] = &parts[..] {
        return Ok(single.clone());
    }
    let mut elements = Vec::new();
    for part in &parts {
        elements.extend(Json::decode(part)?.elements()?);
        check_count(elements.len())?;
    }
    array(&elements)
}

fn merge_objects<'a>(objects: impl Iterator<Item = Container<'a>>) -> Result<Bytes> {
    let mut members = BTreeMap::<_, Bytes>::new();
    for member in objects.flat_map(Container::members) {
        let (key, value) = member?;
        let merged = match members.remove(key) {
            Some(earlier) => merge(&[Json::decode(&earlier)?, value])?,
            None => value.encode(),
        };
        members.insert(key, merged);
    }
    encode_members(&members)
}

/// `JSON_MERGE_PATCH` of two documents (RFC 7396).
pub(crate) fn patch(target: Json<'_>, changes: Json<'_>) -> Result<Bytes> {
    let Json::Object(changes) = changes else { return Ok(changes.encode()) };
    let mut members = BTreeMap::new();
    if let Json::Object(target) = target {
        for member in target.members() {
            let (key, value) = member?;
            members.insert(key, value.encode());
        }
    }
    for member in changes.members() {
        let (key, change) = member?;
        let old = members.remove(key);
        if !matches!(change, Json::Null) {
            members
                .insert(key, patch(old.as_deref().map_or(Ok(Json::Null), Json::decode)?, change)?);
        }
    }
    encode_members(&members)
}

fn encode_members(members: &BTreeMap<&[u8], Bytes>) -> Result<Bytes> {
    let members = members.iter().map(|(key, value)| Ok((*key, Json::decode(value)?)));
    object(members.collect::<Result<_>>()?)
}
