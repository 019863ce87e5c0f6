//! Chains of `AND` or `OR`, which programs generate with thousands of terms.
//!
//! TiDB nests `a OR b OR c OR d` to the left, so the chain is as deep as it is long. It is compiled
//! as `(a OR b) OR (c OR d)`, which evaluates the same terms in the same order with little stack.

use bytes::Bytes;
use prost::Message;

use super::Expr;
use crate::error::Result;
use crate::tipb::{self, ExprType, ScalarFuncSig};

/// Returns the encoded terms of a chain in their order; `None` for another function.
pub(super) fn terms(message: &tipb::Expr) -> Result<Option<Vec<Bytes>>> {
    let (Some(ScalarFuncSig::LogicalAnd | ScalarFuncSig::LogicalOr), [left, right]) =
        (ScalarFuncSig::from_number(message.sig), &message.children[..])
    else {
        return Ok(None);
    };
    let mut terms = vec![right.clone()];
    let mut first = left.clone();
    loop {
        let inner = tipb::Expr::decode(first.clone())?;
        let is_link = inner.tp == ExprType::ScalarFunc as i32 && inner.sig == message.sig;
        let (true, [left, right]) = (is_link, &inner.children[..]) else { break };
        terms.push(right.clone());
        first = left.clone();
    }
    terms.push(first);
    terms.reverse();
    Ok(Some(terms))
}

/// Returns the depth of the tree that connects so many terms.
pub(super) fn depth(terms: usize) -> usize {
    terms.next_power_of_two().ilog2() as usize
}

/// Connects the compiled terms of a chain, pair by pair.
pub(super) fn connect(message: &tipb::Expr, mut terms: Vec<Expr>) -> Result<Expr> {
    let signature = ScalarFuncSig::from_number(message.sig);
    while terms.len() > 1 {
        let mut level = std::mem::take(&mut terms).into_iter();
        while let Some(left) = level.next() {
            terms.push(match level.next() {
                Some(right) => Expr::function(message, signature, vec![left, right])?,
                None => left,
            });
        }
    }
    Ok(terms.pop().expect("a chain has terms"))
}
