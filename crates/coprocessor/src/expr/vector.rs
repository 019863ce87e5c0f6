//! Functions and casts of vectors.

use bytes::Bytes;

use super::kernel::{Call, Kernel, binary, chain, unary};
use super::signature::unsupported;
use super::{EvalType, cast};
use crate::column::Element;
use crate::error::{Error, Result, code};
use crate::vector::Vector;

/// Compiles the function with a number of `tipb.ScalarFuncSig`.
pub(super) fn compile(signature: i32, call: &mut Call<'_>) -> Result<Kernel> {
    match signature {
        5110 => measure(call, text),
        5112 => measure(call, |vector| vector.dimensions() as i64),
        5113 => distance(call, |left, right| left.l1_distance(right)),
        5114 => distance(call, |left, right| left.l2_distance(right)),
        5115 => distance(call, |left, right| Ok(-left.inner_product(right)?)),
        5116 => distance(call, |left, right| left.cosine_distance(right)),
        5117 => measure(call, |vector| vector.l2_norm()),
        5183 => Ok(chain(measure(call, text)?, cast::unpadded(&call.result)?)),
        5188 => cast_to_vector(call),
        _ => Err(unsupported(signature)),
    }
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

    #[test]
    fn distances_have_single_precision_and_need_equal_dimensions() {
        check(&[
            (5113, "vector'1 2', vector'4 -2'", "7e0"),
            (5114, "vector'1 2', vector'4 -2'", "5e0"),
            (5115, "vector'0.1', vector'1'", "-1.0000000149011612e-1"),
            (5116, "vector'1 0', vector'-2 0'", "2e0"),
            (5116, "vector'1 0', vector'0 0'", "NULL"),
            (5117, "vector'3 4'", "5e0"),
            (5114, "vector'1', NULL", "NULL"),
            (5114, "vector'1', vector'1 2'", "1105: vectors have different dimensions: 1 and 2"),
        ]);
    }

    #[test]
    fn vectors_print_and_compare_by_their_elements() {
        check(&[
            (5110, "vector'0.1 -0 1e10'", "'[0.1,-0,10000000000]'"),
            (5110, "vector''", "'[]'"),
            (5146, "vector'1', vector'1 -5'", "1"),
            (5146, "vector'2', vector'1 5'", "0"),
            (5152, "vector'0', vector'-0'", "1"),
            (5154, "vector'', NULL", "0"),
            (3104, "vector''", "1"),
            (3104, "vector'0'", "0"),
        ]);
    }
}
