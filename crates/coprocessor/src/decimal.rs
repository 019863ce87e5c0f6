//! MySQL's `DECIMAL`.
//!
//! MySQL keeps nine words of nine digits, with separate words for the integer part and the
//! fraction. Here a value is an integer with a scale, which needs no allocation up to 38 digits.
//! The words only decide where a result overflows or loses digits.

mod formats;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;

use dashu_int::ops::{BitTest, DivRem, UnsignedAbs};
use dashu_int::{IBig, Sign, UBig};

const WORD_DIGITS: usize = 9;
const WORDS_MAX: usize = 9;
/// Most digits of a value.
pub(crate) const DIGITS_MAX: usize = WORD_DIGITS * WORDS_MAX;
/// Most digits of the fraction of a column or a result.
pub(crate) const SCALE_MAX: u8 = 30;

/// Exact decimal number.
#[derive(Clone, Debug, Default)]
pub(crate) struct Decimal {
    /// Value times ten to the power of `scale`.
    unscaled: IBig,
    scale: u8,
    /// Digits of the fraction that are shown. A quotient keeps more.
    shown: u8,
}

fn power_of_ten(exponent: usize) -> IBig {
    match 10_u128.checked_pow(exponent as u32) {
        Some(power) => power.into(),
        None => IBig::from(10).pow(exponent),
    }
}

impl Decimal {
    fn new(unscaled: IBig, scale: u8) -> Self {
        Self { unscaled, scale, shown: scale }
    }

    /// Returns the largest value with so many digits, or its negative.
    pub(crate) fn largest(digits: usize, scale: u8, is_negative: bool) -> Self {
        let nines = power_of_ten(digits) - IBig::ONE;
        Self::new(if is_negative { -nines } else { nines }, scale)
    }

    /// Parses a sign, digits, a point, digits and an exponent. `None` if it has too many digits.
    pub(crate) fn parse(number: &str) -> Option<Self> {
        let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let is_negative = whole.starts_with('-');
        let whole = whole.trim_start_matches(['+', '-', '0']);
        if whole.len() > DIGITS_MAX {
            return None;
        }
        let fraction = &fraction[..fraction.len().min(DIGITS_MAX)];
        let digits: IBig = format!("0{whole}{fraction}").parse().ok()?;
        let unscaled = if is_negative { -digits } else { digits };
        // Saturates, and beyond these bounds every result is zero or too large.
        let exponent = exponent.parse::<f64>().ok()?.clamp(-170.0, 170.0) as isize;
        let scale = fraction.len() as isize - exponent;
        let unscaled = unscaled * power_of_ten(scale.min(0).unsigned_abs());
        let mut parsed = Self::new(unscaled, scale.max(0) as u8).fit()?;
        parsed.shown = parsed.scale;
        Some(parsed)
    }

    pub(crate) fn is_zero(&self) -> bool {
        self.unscaled.is_zero()
    }

    pub(crate) fn is_negative(&self) -> bool {
        self.unscaled.sign() == Sign::Negative
    }

    pub(crate) fn negated(&self) -> Self {
        Self { unscaled: -&self.unscaled, ..*self }
    }

    /// Returns the sum; `None` on overflow, like the other operations.
    pub(crate) fn add(&self, other: &Self) -> Option<Self> {
        let scale = self.scale.max(other.scale);
        let shown = self.shown.max(other.shown);
        Self { unscaled: &*self.at(scale) + &*other.at(scale), scale, shown }.fit()
    }

    pub(crate) fn multiply(&self, other: &Self) -> Option<Self> {
        let (left, right) = self.shortened_factors(other)?;
        let scale = left.scale + right.scale;
        let shown = (self.shown + other.shown).min(SCALE_MAX);
        let product = Self { unscaled: &left.unscaled * &right.unscaled, scale, shown };
        product.cut(SCALE_MAX + 1).fit()
    }

    /// Drops the words of the fractions for which MySQL has no room in the product.
    fn shortened_factors<'a>(&'a self, other: &'a Self) -> Option<(Cow<'a, Self>, Cow<'a, Self>)> {
        let [own, others] = [self, other].map(|it| usize::from(it.scale).div_ceil(WORD_DIGITS));
        // Each factor has at most three words before the point.
        let is_short =
            own + others <= 3 && [self, other].iter().all(|it| it.unscaled.bit_len() < 89);
        let whole = || (self.integer_digits() + other.integer_digits()).div_ceil(WORD_DIGITS);
        let excess = if is_short {
            0
        } else {
            (own + others).saturating_sub(WORDS_MAX.checked_sub(whole())?)
        };
        if excess == 0 {
            return Some((Cow::Borrowed(self), Cow::Borrowed(other)));
        }
        let from_own =
            if own <= others { (excess / 2).min(own) } else { excess - (excess / 2).min(others) };
        let shorten = |it: &Self, words: usize| it.clone().cut((words * WORD_DIGITS) as u8);
        let left = shorten(self, own - from_own);
        Some((Cow::Owned(left), Cow::Owned(shorten(other, others + from_own - excess))))
    }

    /// Divides by a number other than zero. The quotient shows `more` digits than the dividend.
    pub(crate) fn divide(&self, other: &Self, more: u8) -> Option<Self> {
        if self.is_zero() {
            return Some(Self::new(IBig::ZERO, (self.shown + more).min(SCALE_MAX)));
        }
        let scale = self.quotient_scale(other, more);
        let exponent = scale + usize::from(other.scale) - usize::from(self.scale);
        let unscaled = &self.unscaled * power_of_ten(exponent) / &other.unscaled;
        Self { unscaled, scale: scale as u8, shown: (self.shown + more).min(SCALE_MAX) }.fit()
    }

    /// Returns true if a result of [`Self::divide`] had no room for all digits of its fraction.
    pub(crate) fn is_cut_quotient(&self, dividend: &Self, divisor: &Self, more: u8) -> bool {
        !dividend.is_zero() && usize::from(self.scale) < dividend.quotient_scale(divisor, more)
    }

    fn quotient_scale(&self, other: &Self, more: u8) -> usize {
        let [own, others] = [self.scale, other.scale].map(usize::from);
        let whole_words = own.next_multiple_of(WORD_DIGITS) + others.next_multiple_of(WORD_DIGITS);
        whole_words.max(own + others + usize::from(more)).next_multiple_of(WORD_DIGITS)
    }

    /// Divides by a number other than zero. Returns the whole quotient and the remainder.
    pub(crate) fn div_rem(&self, other: &Self) -> (Self, Self) {
        let scale = self.scale.max(other.scale);
        let shown = self.shown.max(other.shown);
        let (quotient, unscaled) = (&*self.at(scale)).div_rem(&*other.at(scale));
        (Self::new(quotient, 0), Self { unscaled, scale, shown })
    }

    /// Rounds half away from zero, or appends zeros.
    pub(crate) fn round(&self, scale: u8) -> Self {
        if scale >= self.scale {
            return Self::new(self.at(scale).into_owned(), scale);
        }
        let unit = power_of_ten((self.scale - scale).into());
        let half = &unit / IBig::from(2) * self.unscaled.signum();
        Self::new((&self.unscaled + half) / unit, scale)
    }

    /// Like [`Self::round`], but a value with that scale stays as it is shown.
    pub(crate) fn rescale(&self, scale: u8) -> Self {
        if scale == self.scale { self.clone() } else { self.round(scale) }
    }

    /// Appends zeros, as far as they fit, if the value has fewer digits after the point.
    pub(crate) fn padded(self, scale: u8) -> Self {
        if scale > self.scale { self.round(scale).fit().unwrap_or(self) } else { self }
    }

    /// Returns the value that shows the hidden digits of a quotient, too.
    pub(crate) fn with_all_digits(&self) -> Self {
        Self::new(self.unscaled.clone(), self.scale)
    }

    /// Rounds to an integer, and saturates.
    pub(crate) fn to_i128(&self) -> i128 {
        let bound = if self.is_negative() { i128::MIN } else { i128::MAX };
        i128::try_from(&self.round(0).unscaled).unwrap_or(bound)
    }

    /// Returns an integer divided by ten to the power of `scale`.
    pub(crate) fn from_unscaled(unscaled: i128, scale: u8) -> Self {
        Self::new(unscaled.into(), scale)
    }

    /// Returns the whole part of the value times ten to the power of `scale`, and saturates.
    pub(crate) fn to_unscaled(&self, scale: u8) -> i128 {
        Self::new(self.clone().cut(scale).at(scale).into_owned(), 0).to_i128()
    }

    /// Returns the digits of the fraction that are shown.
    pub(crate) fn shown_digits(&self) -> u8 {
        self.shown
    }

    pub(crate) fn to_f64(&self) -> f64 {
        self.to_string().parse().unwrap_or_default()
    }

    /// Returns the number of digits before the point, without leading zeros.
    pub(crate) fn integer_digits(&self) -> usize {
        let digits = if self.is_zero() {
            0
        } else {
            (&self.unscaled).unsigned_abs().ilog(&UBig::from(10_u8)) + 1
        };
        digits.saturating_sub(self.scale.into())
    }

    /// Returns the unscaled value for a scale that is not below the own one.
    fn at(&self, scale: u8) -> Cow<'_, IBig> {
        match scale - self.scale {
            0 => Cow::Borrowed(&self.unscaled),
            more => Cow::Owned(&self.unscaled * power_of_ten(more.into())),
        }
    }

    /// Drops the digits beyond a scale.
    fn cut(self, scale: u8) -> Self {
        match self.scale.checked_sub(scale) {
            None | Some(0) => self,
            Some(less) => {
                let unscaled = self.unscaled / power_of_ten(less.into());
                Self { unscaled, scale, shown: self.shown.min(scale) }
            }
        }
    }

    /// Drops the digits for which MySQL has no word left; `None` if they are before the point.
    fn fit(self) -> Option<Self> {
        if self.scale <= SCALE_MAX && self.unscaled.bit_len() < 128 {
            return Some(self);
        }
        let free = WORDS_MAX.checked_sub(self.integer_digits().div_ceil(WORD_DIGITS))?;
        Some(self.cut((free * WORD_DIGITS) as u8))
    }

    /// Returns the digits before and after the point. The first have no leading zero.
    fn digits(&self) -> (String, String) {
        let scale = usize::from(self.scale);
        let digits = (&self.unscaled).unsigned_abs().to_string();
        let mut whole = format!("{:0>scale$}", digits.trim_start_matches('0'));
        let fraction = whole.split_off(whole.len() - scale);
        (whole, fraction)
    }
}

impl From<i128> for Decimal {
    fn from(integer: i128) -> Self {
        Self::new(integer.into(), 0)
    }
}

impl Ord for Decimal {
    fn cmp(&self, other: &Self) -> Ordering {
        let scale = self.scale.max(other.scale);
        self.at(scale).cmp(&other.at(scale))
    }
}

impl PartialOrd for Decimal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Decimal {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Decimal {}

impl fmt::Display for Decimal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.round(self.shown);
        let sign = if shown.is_negative() { "-" } else { "" };
        let (whole, fraction) = shown.digits();
        let point = if fraction.is_empty() { "" } else { "." };
        write!(out, "{sign}{whole:0>1}{point}{fraction}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn decimal(text: &str) -> Decimal {
        Decimal::parse(text).unwrap()
    }

    #[test]
    fn results_have_the_digits_of_mysql() {
        let third = decimal("1").divide(&decimal("3"), 4).unwrap();
        let seven = decimal("-7.50");
        for (result, text) in [
            (decimal("0.1").add(&decimal("-0.100")), "0.000"),
            (seven.multiply(&decimal("0.2")), "-1.500"),
            (Some(third.clone()), "0.3333"),
            // The quotient keeps nine digits.
            (third.multiply(&decimal("3000000")), "999999.9990"),
            (seven.divide(&decimal("0.7"), 4), "-10.714286"),
            (Some(seven.div_rem(&decimal("2")).1), "-1.50"),
            (Some(seven.round(0)), "-8"),
            (Some(decimal("-0.04").round(1)), "0.0"),
            (Decimal::parse("+001.25e1"), "12.5"),
            (Decimal::parse(".5e3"), "500"),
        ] {
            assert_eq!(result.unwrap().to_string(), text);
        }
    }

    #[test]
    fn more_than_81_digits_overflow() {
        let largest = Decimal::largest(81, 0, false);
        assert_eq!(largest.add(&decimal("0.9")), Some(largest.clone()));
        assert_eq!(largest.add(&decimal("1")), None);
        assert_eq!(Decimal::parse("1e999999999999999999999"), None);
        assert_eq!(Decimal::parse("1e-999999999999999999999"), Some(Decimal::default()));
    }
}
