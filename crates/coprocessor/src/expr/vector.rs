//! Functions and casts of vectors.

use bytes::Bytes;

use super::kernel::{Call, Kernel, binary, chain, unary};
use super::{EvalType, cast};
use crate::column::Element;
use crate::error::{Error, Result, code};
use crate::tipb::ScalarFuncSig::{self, *};
use crate::vector::Vector;

/// Compiles a function; `None` if it belongs to another module.
pub(super) fn compile(signature: ScalarFuncSig, call: &mut Call<'_>) -> Result<Option<Kernel>> {
    let kernel = match signature {
        VecAsTextSig => measure(call, text),
        VecDimsSig => measure(call, |vector| vector.dimensions() as i64),
        VecL1DistanceSig => distance(call, |left, right| left.l1_distance(right)),
        VecL2DistanceSig => distance(call, |left, right| left.l2_distance(right)),
        VecNegativeInnerProductSig => distance(call, |left, right| Ok(-left.inner_product(right)?)),
        VecCosineDistanceSig => distance(call, |left, right| left.cosine_distance(right)),
        VecL2NormSig => measure(call, |vector| vector.l2_norm()),
        CastVectorFloat32AsString => Ok(chain(measure(call, text)?, cast::unpadded(&call.result)?)),
        CastVectorFloat32AsVectorFloat32 => cast_to_vector(call),
        _ => return Ok(None),
    };
    kernel.map(Some)
}

/// Compiles a function of one vector.
fn measure<R: Element>(call: &mut Call<'_>, of: fn(Vector<'_>) -> R) -> Result<Kernel> {
    call.expect([EvalType::Vector])?;
    Ok(unary(move |bytes: &Bytes, _| Ok(Some(of(Vector::decode(bytes)?)))))
}

fn text(vector: Vector<'_>) -> Bytes {
    vector.to_text().into()
}

/// Compiles a distance, which is `NULL` where it is not a number.
fn distance(
    call: &mut Call<'_>,
    between: for<'a> fn(Vector<'a>, Vector<'a>) -> Result<f64>,
) -> Result<Kernel> {
    call.expect([EvalType::Vector; 2])?;
    Ok(binary(move |left: &Bytes, right, _| {
        Ok(Some(between(Vector::decode(left)?, Vector::decode(right)?)?).filter(|it| !it.is_nan()))
    }))
}

/// Compiles a cast to a vector, which checks the dimensions if its type has any.
fn cast_to_vector(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([EvalType::Vector])?;
    let wanted = call.result.length;
    Ok(unary(move |bytes: &Bytes, _| match (Vector::decode(bytes)?.dimensions(), wanted) {
        (own, Some(wanted)) if own != wanted => {
            let message = format!("vector has {own} dimensions, does not fit VECTOR({wanted})");
            Err(Error::sql(code::UNKNOWN, message))
        }
        _ => Ok(Some(bytes.clone())),
    }))
}

/// Returns whether a vector counts as true: it has elements.
pub(super) fn truth() -> Kernel {
    unary(|bytes: &Bytes, _| Ok(Some(i64::from(Vector::decode(bytes)?.dimensions() > 0))))
}

#[cfg(test)]
mod tests {
    use crate::expr::tests::check;
    use crate::tipb::ScalarFuncSig::*;

    #[test]
    fn distances_have_single_precision_and_need_equal_dimensions() {
        check(&[
            (VecL1DistanceSig, "vector'1 2', vector'4 -2'", "7e0"),
            (VecL2DistanceSig, "vector'1 2', vector'4 -2'", "5e0"),
            (VecNegativeInnerProductSig, "vector'0.1', vector'1'", "-1.0000000149011612e-1"),
            (VecCosineDistanceSig, "vector'1 0', vector'-2 0'", "2e0"),
            (VecCosineDistanceSig, "vector'1 0', vector'0 0'", "NULL"),
            (VecL2NormSig, "vector'3 4'", "5e0"),
            (VecL2DistanceSig, "vector'1', NULL", "NULL"),
            (
                VecL2DistanceSig,
                "vector'1', vector'1 2'",
                "1105: vectors have different dimensions: 1 and 2",
            ),
        ]);
    }

    #[test]
    fn vectors_print_and_compare_by_their_elements() {
        check(&[
            (VecAsTextSig, "vector'0.1 -0 1e10'", "'[0.1,-0,10000000000]'"),
            (VecAsTextSig, "vector''", "'[]'"),
            (LTVectorFloat32, "vector'1', vector'1 -5'", "1"),
            (LTVectorFloat32, "vector'2', vector'1 5'", "0"),
            (EQVectorFloat32, "vector'0', vector'-0'", "1"),
            (NullEQVectorFloat32, "vector'', NULL", "0"),
            (UnaryNotInt, "vector''", "1"),
            (UnaryNotInt, "vector'0'", "0"),
        ]);
    }
}
