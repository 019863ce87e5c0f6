//! Recorded plans and rows with random damage.

use bytes::Bytes;
use kiva_coprocessor::Request;
use kiva_coprocessor::tipb::{DagRequest, EncodeType, Expr, SelectResponse};
use prost::Message;

use crate::recording;
use crate::table::Table;

const BYTES: [u8; 8] = [0, 1, 2, 9, 0x7F, 0x80, 0xFE, 0xFF];
const SIZES: [i32; 10] = [-1, 0, 1, 7, 31, 66, 82, 255, i32::MAX, i32::MIN];
const TYPES: [i32; 16] = [1, 4, 5, 6, 7, 8, 10, 11, 12, 15, 16, 225, 245, 246, 247, 254];

/// Source of the same damage in every run.
struct Mutator(u64);

impl Mutator {
    fn below(&mut self, bound: usize) -> usize {
        self.0 += 1;
        mur3::murmurhash3_x64_128(&self.0.to_le_bytes(), 0).0 as usize % bound
    }

    fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())]
    }

    fn bytes(&mut self, intact: &[u8]) -> Bytes {
        let mut bytes = intact.to_vec();
        for _ in 0..=self.below(2 + intact.len() / 16) {
            let position = self.below(bytes.len() + 1);
            match (self.below(16), bytes.get_mut(position)) {
                (0, _) | (_, None) => bytes.truncate(position),
                (1..8, Some(byte)) => *byte = self.pick(&BYTES),
                (_, Some(byte)) => *byte ^= 1 << self.below(8),
            }
        }
        bytes.into()
    }

    /// Changes one node of an expression, and leaves it well-formed.
    fn expr(&mut self, expr: &mut Expr) {
        let of = expr.field_type.get_or_insert_default();
        match (self.below(14), expr.children.len()) {
            (0, _) => of.tp = self.pick(&TYPES),
            (1, _) => of.flen = self.pick(&SIZES),
            (2, _) => of.decimal = self.pick(&SIZES),
            (3, _) => of.flag = !of.flag,
            (4, 1..) => expr.sig += self.below(21) as i32 - 10,
            (5, 1..) => expr.children.rotate_left(1),
            (6, 1..) => drop(expr.children.pop()),
            (_, 0) => expr.val = self.bytes(&expr.val),
            (_, count) => {
                let encoded = &mut expr.children[self.below(count)];
                let mut child = Expr::decode(encoded.clone()).unwrap();
                self.expr(&mut child);
                *encoded = child.encode_to_vec().into();
            }
        }
    }

    fn plan(&mut self, intact: &Bytes) -> Bytes {
        let mut plan = DagRequest::decode(intact.clone()).unwrap();
        plan.encode_type = self.pick(&[EncodeType::TypeDefault, EncodeType::TypeChunk]) as i32;
        for step in &mut plan.executors {
            let lists = step.selection.iter_mut().chain(&mut step.projection);
            let aggregates = step.aggregation.iter_mut().map(|it| &mut it.agg_func);
            for expressions in lists.map(|it| &mut it.exprs).chain(aggregates) {
                for expression in expressions.iter_mut().take(1) {
                    self.expr(expression);
                }
            }
        }
        plan.encode_to_vec().into()
    }
}

/// `KIVA_MUTATIONS` sets the number of rounds for each plan.
#[test]
fn damaged_plans_and_rows_never_panic() {
    let rounds = std::env::var("KIVA_MUTATIONS").map_or(2, |it| it.parse().unwrap());
    let mut mutator = Mutator(0);
    let mut answered = 0;
    recording::for_each(|table, record| {
        let Some(answer) = record.answers.first() else { return };
        let request = record.request(answer);
        let ranges = request.ranges.iter().map(|it| it.start().clone()..it.end().clone());
        let pairs = Vec::from_iter(ranges.flat_map(|range| table.0.range(range)));
        for _ in 0..if pairs.is_empty() { 0 } else { rounds } {
            let (key, value) = mutator.pick(&pairs);
            let damaged_key =
                [&key[..key.len() / 2], &mutator.bytes(&key[key.len() / 2..])].concat();
            for (plan, key, value) in [
                (mutator.bytes(&request.plan), key.clone(), value.clone()),
                (mutator.plan(&request.plan), key.clone(), value.clone()),
                (request.plan.clone(), damaged_key.into(), value.clone()),
                (request.plan.clone(), key.clone(), mutator.bytes(value)),
            ] {
                let request = Request { plan, ..request.clone() };
                if let Ok(response) = Table([(key, value)].into()).execute(&request) {
                    SelectResponse::decode(response.data).unwrap();
                    answered += 1;
                }
            }
        }
    });
    assert!(answered > 0);
}
