//! Memory that a plan will need once it is decoded: two bytes can stand for hundreds.

use bytes::Bytes;
use kiva_base::codec::decode_varint;

use super::{AnalyzeColumnGroup, ByItem, ColumnInfo, Expr, OutputChannel, PlanStep};
use crate::error::{Error, Result};
use crate::limits::{DECODED_PLAN_SIZE_MAX, SHORT_PLAN_SIZE_MAX};

const MALFORMED: Error = Error::Malformed("plan");

/// Tag of `DagRequest::intermediate_output_channels`.
const OUTPUT_CHANNELS: u64 = 20;

/// Size of a decoded message, and the fields that contain repeated ones, by tag.
pub(crate) struct Shape(usize, &'static [(u64, &'static Shape)]);

static NAME: Shape = Shape(size_of::<Bytes>(), &[]);
static COLUMN: Shape = Shape(size_of::<ColumnInfo>(), &[(7, &NAME)]);
static EXPR: Shape = Shape(size_of::<Expr>(), &[(3, &EXPR), (5, &Shape(0, &[(7, &NAME)]))]);
static BY_ITEM: Shape = Shape(size_of::<ByItem>(), &[(1, &EXPR)]);
static STEP: Shape = Shape(
    size_of::<PlanStep>(),
    &[
        (2, &Shape(0, &[(2, &COLUMN)])),
        (3, &Shape(0, &[(3, &COLUMN)])),
        (4, &Shape(0, &[(1, &EXPR)])),
        (5, &Shape(0, &[(1, &EXPR), (2, &EXPR)])),
        (6, &Shape(0, &[(1, &BY_ITEM), (4, &BY_ITEM)])),
        (7, &Shape(0, &[(3, &BY_ITEM), (4, &EXPR)])),
        (13, &Shape(0, &[(1, &EXPR)])),
    ],
);
static GROUP: Shape = Shape(size_of::<AnalyzeColumnGroup>(), &[]);

/// Shape of a `DagRequest`.
pub(crate) static DAG: Shape =
    Shape(0, &[(2, &STEP), (OUTPUT_CHANNELS, &Shape(size_of::<OutputChannel>(), &[]))]);
/// Shape of an `AnalyzeReq`.
pub(crate) static ANALYZE: Shape = Shape(0, &[(6, &Shape(0, &[(4, &COLUMN), (10, &GROUP)]))]);

impl Shape {
    /// Decodes a message of this shape, unless it would need too much memory.
    pub(crate) fn decode<M: prost::Message + Default>(&'static self, plan: Bytes) -> Result<M> {
        if plan.len() > SHORT_PLAN_SIZE_MAX {
            self.check(&plan)?;
        }
        Ok(M::decode(plan)?)
    }

    fn check(&'static self, plan: &[u8]) -> Result<()> {
        let mut open = vec![(self, plan)];
        let mut size = 0;
        while let Some((shape, rest)) = open.last_mut() {
            if rest.is_empty() {
                open.pop();
                continue;
            }
            let (tag, body) = next_field(rest)?;
            if let Some((_, inner)) = shape.1.iter().find(|it| it.0 == tag) {
                size += inner.0;
                // A name is no message.
                open.extend((!inner.1.is_empty()).then_some((*inner, body)));
            }
            if size > DECODED_PLAN_SIZE_MAX {
                return Err(Error::TooLarge { what: "decoded plan", limit: DECODED_PLAN_SIZE_MAX });
            }
        }
        Ok(())
    }
}

/// Returns false if an encoded `DagRequest` certainly has no intermediate output.
pub(crate) fn has_output_channel(mut plan: &[u8]) -> bool {
    while !plan.is_empty() {
        if !next_field(&mut plan).is_ok_and(|(tag, _)| tag != OUTPUT_CHANNELS) {
            return true;
        }
    }
    false
}

/// Removes the first field of a message. Returns its tag, and its bytes unless it is a varint.
fn next_field<'a>(message: &mut &'a [u8]) -> Result<(u64, &'a [u8])> {
    let (key, rest) = decode_varint(message)?;
    let (size, rest) = match key & 7 {
        0 => (0, decode_varint(rest)?.1),
        1 => (8, rest),
        2 => decode_varint(rest)?,
        5 => (4, rest),
        _ => return Err(MALFORMED),
    };
    let body;
    (body, *message) = rest.split_at_checked(size as usize).ok_or(MALFORMED)?;
    Ok((key >> 3, body))
}
