//! Encodes the rows of a response.

use crate::batch::Batch;
use crate::codec::{chunk, datum};
use crate::error::{Error, Result};
use crate::limits::{BATCH_ROWS_MAX, COLUMNS_MAX, MEMORY_MAX};
use crate::time::SessionZone;
use crate::tipb::{DagRequest, EncodeType, RowChunk, SelectResponse};
use crate::types::FieldType;

/// Encoded rows so far.
pub(super) struct Output {
    /// Positions and types of the requested columns.
    columns: Vec<(usize, FieldType)>,
    /// NB: depends on the request alone, because TiDB expects one encoding from all regions.
    is_columnar: bool,
    chunks: Vec<RowChunk>,
    pub(super) rows: u64,
    pub(super) size: usize,
}

impl Output {
    pub(super) fn new(plan: &DagRequest, offsets: &[u32], types: &[FieldType]) -> Result<Self> {
        let column = |offset: &u32| Some((*offset as usize, types.get(*offset as usize)?.clone()));
        let offsets = Some(offsets).filter(|it| it.len() <= COLUMNS_MAX);
        let columns = offsets.and_then(|it| it.iter().map(column).collect());
        Ok(Self {
            columns: columns.ok_or(Error::Malformed("plan: wrong output columns"))?,
            is_columnar: plan.encode_type == EncodeType::TypeChunk as i32,
            chunks: Vec::new(),
            rows: 0,
            size: 0,
        })
    }

    pub(super) fn append(&mut self, batch: &Batch, zone: &SessionZone) -> Result<()> {
        let columns = self.columns.iter().map(|(at, of)| Ok((batch.column(*at)?, of)));
        let columns = columns.collect::<Result<Vec<_>>>()?;
        let check = |data: &Vec<u8>, before: usize| {
            if before + data.len() > MEMORY_MAX {
                Err(Error::TooLarge { what: "result", limit: MEMORY_MAX })
            } else {
                Ok(())
            }
        };
        for first in (0..batch.rows()).step_by(BATCH_ROWS_MAX) {
            let rows = first..batch.rows().min(first + BATCH_ROWS_MAX);
            let mut data = Vec::new();
            if self.is_columnar {
                for (column, of) in &columns {
                    chunk::encode(column, of, rows.clone(), zone, &mut data)?;
                    check(&data, self.size)?;
                }
            } else {
                for row in rows {
                    for (column, of) in &columns {
                        datum::encode(&column.get(row), of, &mut data);
                        check(&data, self.size)?;
                    }
                }
            }
            self.size += data.len();
            self.chunks.push(RowChunk { rows_data: data.into() });
        }
        self.rows += batch.rows() as u64;
        Ok(())
    }

    pub(super) fn into_response(self) -> SelectResponse {
        let encode_type =
            if self.is_columnar { EncodeType::TypeChunk } else { EncodeType::TypeDefault } as i32;
        SelectResponse { chunks: self.chunks, encode_type, ..Default::default() }
    }
}
