//! Salvage of a running region, through its leader.

use kiva_api::placement::StoreInfo;
use kiva_base::{KeyRange, Region};
use kiva_engine::Cf;
use kiva_net::Dialer;
use kiva_proto::kivapb::{self, SalvageRequest, SalvageResponse};

use super::LostKeys;
use crate::store_call::StoreCallError;
use crate::store_call::grpc::{call_error, connect};

/// Damage that the leader of a region has reported.
pub struct RegionDamage {
    leader: StoreInfo,
    region: Region,
    found: SalvageResponse,
}

impl RegionDamage {
    /// Asks the leader. Changes nothing.
    pub async fn find(
        dialer: &Dialer,
        leader: StoreInfo,
        region: Region,
    ) -> Result<Self, StoreCallError> {
        let unknown = Self { leader, region, found: SalvageResponse::default() };
        Ok(Self { found: unknown.call(dialer, None).await?, ..unknown })
    }

    /// Returns the lost keys.
    pub fn lost(&self) -> Vec<LostKeys> {
        let decode = |it: &kivapb::LostKeys| {
            Some(LostKeys {
                region: self.region.clone(),
                cf: Cf::from_byte(it.family.try_into().ok()?)?,
                range: KeyRange::new(it.start.clone(), it.end.clone())?,
                path: it.file.clone().into(),
                is_replicated: !self.found.is_beyond_repair,
            })
        };
        self.found.lost.iter().filter_map(decode).collect()
    }

    /// Gives up exactly these keys. Returns the number of transactional values that are deleted.
    pub async fn give_up(&self, dialer: &Dialer) -> Result<u64, StoreCallError> {
        Ok(self.call(dialer, Some(self.found.clone())).await?.deleted_values)
    }

    async fn call(
        &self,
        dialer: &Dialer,
        accepted: Option<SalvageResponse>,
    ) -> Result<SalvageResponse, StoreCallError> {
        let request = SalvageRequest {
            store_id: self.leader.id.get(),
            region_id: self.region.id.get(),
            accepted,
        };
        let response = connect(dialer, &self.leader).await?.salvage(request).await;
        Ok(response.map_err(call_error)?.into_inner())
    }
}
