//! Table of the functions by their [`ScalarFuncSig`].

use std::cmp::Ordering;

use super::EvalType::{Decimal, Duration, Int, Json, Real, String, Time, Vector};
use super::arithmetic::{self, Operator};
use super::control::ShortCircuit;
use super::kernel::{Call, Kernel};
use super::{
    cast, compare, control, date, hash, json, like, logic, math, regexp, string, uuid, vector,
};
use crate::error::{Error, Result};
use crate::tipb::ScalarFuncSig::{self, *};

/// Compiler of the functions of one module, which returns `None` for all others.
type FunctionFamily = fn(ScalarFuncSig, &mut Call<'_>) -> Result<Option<Kernel>>;

const FAMILIES: [FunctionFamily; 8] = [
    string::compile,
    date::compile,
    math::compile,
    json::compile,
    regexp::compile,
    hash::compile,
    uuid::compile,
    vector::compile,
];

/// Checks and converts the arguments of a call, and returns its function.
pub(super) fn compile(signature: ScalarFuncSig, call: &mut Call<'_>) -> Result<Kernel> {
    match signature {
        CastIntAsInt | CastIntAsReal | CastIntAsDecimal | CastIntAsString | CastIntAsTime
        | CastIntAsDuration | CastIntAsJson => cast::compile(call, Int),
        CastRealAsInt | CastRealAsReal | CastRealAsDecimal | CastRealAsString | CastRealAsTime
        | CastRealAsDuration | CastRealAsJson => cast::compile(call, Real),
        CastDecimalAsInt
        | CastDecimalAsReal
        | CastDecimalAsDecimal
        | CastDecimalAsString
        | CastDecimalAsTime
        | CastDecimalAsDuration
        | CastDecimalAsJson => cast::compile(call, Decimal),
        CastStringAsInt | CastStringAsReal | CastStringAsDecimal | CastStringAsString
        | CastStringAsTime | CastStringAsDuration | CastStringAsJson => cast::compile(call, String),
        CastTimeAsInt | CastTimeAsReal | CastTimeAsDecimal | CastTimeAsString | CastTimeAsTime
        | CastTimeAsDuration | CastTimeAsJson => cast::compile(call, Time),
        CastDurationAsInt
        | CastDurationAsReal
        | CastDurationAsDecimal
        | CastDurationAsString
        | CastDurationAsTime
        | CastDurationAsDuration
        | CastDurationAsJson => cast::compile(call, Duration),
        CastJsonAsInt | CastJsonAsReal | CastJsonAsDecimal | CastJsonAsString | CastJsonAsTime
        | CastJsonAsDuration | CastJsonAsJson => cast::compile(call, Json),

        LTInt => compare::compare(call, Int, Ordering::is_lt),
        LTReal => compare::compare(call, Real, Ordering::is_lt),
        LTDecimal => compare::compare(call, Decimal, Ordering::is_lt),
        LTString => compare::compare(call, String, Ordering::is_lt),
        LTTime => compare::compare(call, Time, Ordering::is_lt),
        LTDuration => compare::compare(call, Duration, Ordering::is_lt),
        LTJson => compare::compare(call, Json, Ordering::is_lt),
        LTVectorFloat32 => compare::compare(call, Vector, Ordering::is_lt),
        LEInt => compare::compare(call, Int, Ordering::is_le),
        LEReal => compare::compare(call, Real, Ordering::is_le),
        LEDecimal => compare::compare(call, Decimal, Ordering::is_le),
        LEString => compare::compare(call, String, Ordering::is_le),
        LETime => compare::compare(call, Time, Ordering::is_le),
        LEDuration => compare::compare(call, Duration, Ordering::is_le),
        LEJson => compare::compare(call, Json, Ordering::is_le),
        LEVectorFloat32 => compare::compare(call, Vector, Ordering::is_le),
        GTInt => compare::compare(call, Int, Ordering::is_gt),
        GTReal => compare::compare(call, Real, Ordering::is_gt),
        GTDecimal => compare::compare(call, Decimal, Ordering::is_gt),
        GTString => compare::compare(call, String, Ordering::is_gt),
        GTTime => compare::compare(call, Time, Ordering::is_gt),
        GTDuration => compare::compare(call, Duration, Ordering::is_gt),
        GTJson => compare::compare(call, Json, Ordering::is_gt),
        GTVectorFloat32 => compare::compare(call, Vector, Ordering::is_gt),
        GEInt => compare::compare(call, Int, Ordering::is_ge),
        GEReal => compare::compare(call, Real, Ordering::is_ge),
        GEDecimal => compare::compare(call, Decimal, Ordering::is_ge),
        GEString => compare::compare(call, String, Ordering::is_ge),
        GETime => compare::compare(call, Time, Ordering::is_ge),
        GEDuration => compare::compare(call, Duration, Ordering::is_ge),
        GEJson => compare::compare(call, Json, Ordering::is_ge),
        GEVectorFloat32 => compare::compare(call, Vector, Ordering::is_ge),
        EQInt => compare::compare(call, Int, Ordering::is_eq),
        EQReal => compare::compare(call, Real, Ordering::is_eq),
        EQDecimal => compare::compare(call, Decimal, Ordering::is_eq),
        EQString => compare::compare(call, String, Ordering::is_eq),
        EQTime => compare::compare(call, Time, Ordering::is_eq),
        EQDuration => compare::compare(call, Duration, Ordering::is_eq),
        EQJson => compare::compare(call, Json, Ordering::is_eq),
        EQVectorFloat32 => compare::compare(call, Vector, Ordering::is_eq),
        NEInt => compare::compare(call, Int, Ordering::is_ne),
        NEReal => compare::compare(call, Real, Ordering::is_ne),
        NEDecimal => compare::compare(call, Decimal, Ordering::is_ne),
        NEString => compare::compare(call, String, Ordering::is_ne),
        NETime => compare::compare(call, Time, Ordering::is_ne),
        NEDuration => compare::compare(call, Duration, Ordering::is_ne),
        NEJson => compare::compare(call, Json, Ordering::is_ne),
        NEVectorFloat32 => compare::compare(call, Vector, Ordering::is_ne),
        NullEQInt => compare::null_safe_equal(call, Int),
        NullEQReal => compare::null_safe_equal(call, Real),
        NullEQDecimal => compare::null_safe_equal(call, Decimal),
        NullEQString => compare::null_safe_equal(call, String),
        NullEQTime => compare::null_safe_equal(call, Time),
        NullEQDuration => compare::null_safe_equal(call, Duration),
        NullEQJson => compare::null_safe_equal(call, Json),
        NullEQVectorFloat32 => compare::null_safe_equal(call, Vector),
        InInt => compare::is_in(call, Int),
        InReal => compare::is_in(call, Real),
        InDecimal => compare::is_in(call, Decimal),
        InString => compare::is_in(call, String),
        InTime => compare::is_in(call, Time),
        InDuration => compare::is_in(call, Duration),

        PlusReal => arithmetic::real(call, Operator::Plus),
        MinusReal => arithmetic::real(call, Operator::Minus),
        MultiplyReal => arithmetic::real(call, Operator::Multiply),
        DivideReal => arithmetic::real(call, Operator::Divide),
        ModReal => arithmetic::real(call, Operator::Modulo),
        PlusDecimal => arithmetic::decimal(call, Operator::Plus),
        MinusDecimal => arithmetic::decimal(call, Operator::Minus),
        MultiplyDecimal => arithmetic::decimal(call, Operator::Multiply),
        DivideDecimal => arithmetic::decimal(call, Operator::Divide),
        ModDecimal => arithmetic::decimal(call, Operator::Modulo),
        PlusInt => arithmetic::int(call, Operator::Plus),
        MinusInt => arithmetic::int(call, Operator::Minus),
        MultiplyInt | MultiplyIntUnsigned => arithmetic::int(call, Operator::Multiply),
        IntDivideInt => arithmetic::int(call, Operator::Divide),
        ModIntUnsignedUnsigned
        | ModIntUnsignedSigned
        | ModIntSignedUnsigned
        | ModIntSignedSigned => arithmetic::int(call, Operator::Modulo),
        IntDivideDecimal => arithmetic::whole_quotient(call),
        AbsInt | AbsUInt => arithmetic::absolute(call, Int),
        AbsReal => arithmetic::absolute(call, Real),
        AbsDecimal => arithmetic::absolute(call, Decimal),
        UnaryMinusInt => arithmetic::negate(call, Int),
        UnaryMinusReal => arithmetic::negate(call, Real),
        UnaryMinusDecimal => arithmetic::negate(call, Decimal),

        LogicalAnd => logic::and(call),
        LogicalOr => logic::or(call),
        LogicalXor => logic::xor(call),
        UnaryNotInt
        | UnaryNotDecimal
        | UnaryNotReal
        | UnaryNotJSON
        | IntIsFalseWithNull
        | RealIsFalseWithNull
        | DecimalIsFalseWithNull => logic::test(call, |truth| truth.map(|it| !it)),
        IntIsTrueWithNull | RealIsTrueWithNull | DecimalIsTrueWithNull => {
            logic::test(call, |truth| truth)
        }
        IntIsTrue | RealIsTrue | DecimalIsTrue => {
            logic::test(call, |truth| Some(truth == Some(true)))
        }
        IntIsFalse | RealIsFalse | DecimalIsFalse => {
            logic::test(call, |truth| Some(truth == Some(false)))
        }
        DecimalIsNull | DurationIsNull | RealIsNull | StringIsNull | TimeIsNull | IntIsNull
        | JsonIsNull | VectorFloat32IsNull => logic::is_null(call),
        BitAndSig => logic::bits(call, |left, right| left & right),
        BitOrSig => logic::bits(call, |left, right| left | right),
        BitXorSig => logic::bits(call, |left, right| left ^ right),
        BitNegSig => logic::invert_bits(call),
        LeftShift => logic::bits(call, |bits, by| bits.unbounded_shl(by.min(64) as u32)),
        RightShift => logic::bits(call, |bits, by| bits.unbounded_shr(by.min(64) as u32)),

        IfNullInt | CoalesceInt => control::coalesce(call, Int),
        IfNullReal | CoalesceReal => control::coalesce(call, Real),
        IfNullDecimal | CoalesceDecimal => control::coalesce(call, Decimal),
        IfNullString | CoalesceString => control::coalesce(call, String),
        IfNullTime | CoalesceTime => control::coalesce(call, Time),
        IfNullDuration | CoalesceDuration => control::coalesce(call, Duration),
        IfNullJson | CoalesceJson => control::coalesce(call, Json),
        IfInt | CaseWhenInt => control::case(call, Int),
        IfReal | CaseWhenReal => control::case(call, Real),
        IfDecimal | CaseWhenDecimal => control::case(call, Decimal),
        IfString | CaseWhenString => control::case(call, String),
        IfTime | CaseWhenTime => control::case(call, Time),
        IfDuration | CaseWhenDuration => control::case(call, Duration),
        IfJson | CaseWhenJson => control::case(call, Json),

        LikeSig => like::compile(call),
        _ => {
            let kernel = FAMILIES.iter().find_map(|compile| compile(signature, call).transpose());
            kernel.unwrap_or_else(|| Err(unsupported(signature as i32)))
        }
    }
}

/// Returns the rule of a function that does not need all its arguments in every row.
pub(super) fn short_circuit(signature: ScalarFuncSig) -> Option<ShortCircuit> {
    match signature {
        LogicalAnd => Some(ShortCircuit::And),
        LogicalOr => Some(ShortCircuit::Or),
        IfNullInt | IfNullReal | IfNullDecimal | IfNullString | IfNullTime | IfNullDuration
        | IfNullJson | CoalesceInt | CoalesceReal | CoalesceDecimal | CoalesceString
        | CoalesceTime | CoalesceDuration | CoalesceJson => Some(ShortCircuit::Coalesce),
        IfInt | IfReal | IfDecimal | IfString | IfTime | IfDuration | IfJson | CaseWhenInt
        | CaseWhenReal | CaseWhenDecimal | CaseWhenString | CaseWhenTime | CaseWhenDuration
        | CaseWhenJson => Some(ShortCircuit::Case),
        Elt => Some(ShortCircuit::Element),
        _ => None,
    }
}

/// Returns true for a cast of `TIME` whose argument is a cast of JSON.
pub(super) fn is_cast_of_json_time(signature: ScalarFuncSig, of_argument: ScalarFuncSig) -> bool {
    of_argument == CastJsonAsDuration
        && matches!(
            signature,
            CastDurationAsInt
                | CastDurationAsReal
                | CastDurationAsString
                | CastDurationAsDecimal
                | CastDurationAsDuration
        )
}

pub(super) fn unsupported(number: i32) -> Error {
    Error::Unsupported(format!("the function with the signature {number}"))
}

#[cfg(test)]
mod tests {
    use super::super::tests::evaluate;
    use super::*;

    #[test]
    fn every_signature_has_a_function() {
        for signature in (0..10_000).filter_map(ScalarFuncSig::from_number) {
            let refusal = unsupported(signature as i32).to_string();
            assert_ne!(evaluate(signature, "", ("utf8mb4", -46)), refusal);
        }
    }
}
