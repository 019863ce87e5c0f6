//! Vectors of single precision: their number of dimensions and their elements, all little-endian.
//!
//! Distances are summed in single precision from the first element on, as in TiDB. Any other way
//! is faster or more exact, but gives other digits than a query that TiDB evaluates itself.

use std::cmp::Ordering;

use crate::codec::datum::ordered_real;
use crate::error::{Error, Result, code};

/// Elements of a vector, which are read in place.
#[derive(Clone, Copy)]
pub(crate) struct Vector<'a>(&'a [[u8; 4]]);

impl<'a> Vector<'a> {
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self> {
        match bytes.as_chunks() {
            ([count, elements @ ..], [])
                if u32::from_le_bytes(*count) as usize == elements.len() =>
            {
                Ok(Self(elements))
            }
            _ => Err(Error::Malformed("vector")),
        }
    }

    pub(crate) fn dimensions(self) -> usize {
        self.0.len()
    }

    fn elements(self) -> impl Iterator<Item = f32> {
        self.0.iter().map(|bytes| f32::from_le_bytes(*bytes))
    }

    pub(crate) fn to_text(self) -> String {
        format!("[{}]", Vec::from_iter(self.elements().map(|it| it.to_string())).join(","))
    }

    /// Compares by the first elements that differ, and then by the dimensions.
    pub(crate) fn compare(self, other: Self) -> Ordering {
        self.elements().partial_cmp(other.elements()).unwrap_or(Ordering::Equal)
    }

    /// Appends bytes that have the order of [`Self::compare`].
    pub(crate) fn append_sort_key(self, key: &mut Vec<u8>) {
        for element in self.elements() {
            key.push(1);
            key.extend(ordered_real(f64::from(element) + 0.0));
        }
        key.push(0);
    }

    pub(crate) fn l2_norm(self) -> f64 {
        self.elements().map(f64::from).fold(0.0, |sum, it| sum + it * it).sqrt()
    }

    pub(crate) fn l1_distance(self, other: Self) -> Result<f64> {
        self.sum(other, |left, right| (left - right).abs())
    }

    pub(crate) fn l2_distance(self, other: Self) -> Result<f64> {
        self.sum(other, |left, right| (left - right) * (left - right)).map(f64::sqrt)
    }

    pub(crate) fn inner_product(self, other: Self) -> Result<f64> {
        self.sum(other, |left, right| left * right)
    }

    /// Returns NaN if a vector has the length zero.
    pub(crate) fn cosine_distance(self, other: Self) -> Result<f64> {
        let lengths = (self.inner_product(self)? * other.inner_product(other)?).sqrt();
        Ok(1.0 - (self.inner_product(other)? / lengths).clamp(-1.0, 1.0))
    }

    fn sum(self, other: Self, term: impl Fn(f32, f32) -> f32) -> Result<f64> {
        let [left, right] = [self, other].map(Self::dimensions);
        if left != right {
            let message = format!("vectors have different dimensions: {left} and {right}");
            return Err(Error::sql(code::UNKNOWN, message));
        }
        let pairs = self.elements().zip(other.elements());
        Ok(pairs.fold(0.0, |sum, (left, right)| sum + term(left, right)).into())
    }
}
