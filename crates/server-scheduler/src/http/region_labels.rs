//! Rules that label the regions of key ranges.

use std::collections::BTreeSet;

use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use kiva_base::KeyRange;
use kiva_scheduler::RequestError;
use kiva_scheduler::region_labels::{LabelPatch, LabelRule, RegionLabel};
use serde::{Deserialize, Serialize};

use super::handler::boxed;
use super::json_body::JsonBody;
use super::query::{hex_range, invalid};
use super::regions::hex;
use super::time::{duration, duration_to_text};
use super::{HttpError, HttpResult};
use crate::service::scheduler::SchedulerService;

type Service = State<SchedulerService>;

/// The only kind of rule.
const KEY_RANGE: &str = "key-range";

pub(super) fn routes() -> Router<SchedulerService> {
    Router::new()
        .route("/config/region-label/rule", post(boxed(put)))
        .route("/config/region-label/rule/{id}", get(boxed(one)).delete(boxed(remove)))
        .route("/config/region-label/rules", get(boxed(all)).patch(boxed(patch)))
        .route("/config/region-label/rules/ids", get(boxed(named)))
}

#[derive(Serialize, Deserialize)]
struct LabelRuleJson {
    id: String,
    #[serde(default)]
    index: u32,
    labels: Vec<LabelJson>,
    rule_type: String,
    data: Vec<RangeJson>,
}

#[derive(Serialize, Deserialize)]
struct LabelJson {
    key: String,
    value: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ttl: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct RangeJson {
    start_key: String,
    end_key: String,
}

/// Go writes an empty list as `null`.
#[derive(Deserialize)]
struct PatchJson {
    sets: Option<Vec<LabelRuleJson>>,
    deletes: Option<BTreeSet<String>>,
}

impl LabelRuleJson {
    fn of(rule: &LabelRule) -> Self {
        let label = |label: &RegionLabel| LabelJson {
            key: label.key.clone(),
            value: label.value.clone(),
            ttl: label.ttl.map(duration_to_text),
        };
        // TiDB compares the texts with its own.
        let range = |range: &KeyRange| RangeJson {
            start_key: hex(range.start()).to_lowercase(),
            end_key: hex(range.end()).to_lowercase(),
        };
        Self {
            id: rule.name.clone(),
            index: rule.index,
            labels: rule.labels.iter().map(label).collect(),
            rule_type: KEY_RANGE.to_owned(),
            data: rule.ranges.iter().map(range).collect(),
        }
    }

    fn parse(self) -> Result<LabelRule, RequestError> {
        if self.rule_type != KEY_RANGE {
            return Err(invalid("rule_type", "is not key-range"));
        }
        let label = |LabelJson { key, value, ttl }| {
            let parse = |text: String| duration(&text).ok_or(invalid("ttl", "is no duration"));
            let ttl = ttl.filter(|text| !text.is_empty()).map(parse).transpose()?;
            Ok(RegionLabel { key, value, ttl })
        };
        let ranges = self.data.iter().map(|it| hex_range(&it.start_key, &it.end_key));
        Ok(LabelRule {
            name: self.id,
            index: self.index,
            labels: self.labels.into_iter().map(label).collect::<Result<_, RequestError>>()?,
            ranges: ranges.collect::<Result<_, _>>()?,
            start_ms: 0,
        })
    }
}

async fn all(State(service): Service) -> Json<Vec<LabelRuleJson>> {
    Json(service.scheduler().region_labels().iter().map(LabelRuleJson::of).collect())
}

/// Returns the existing rules among those named in the body.
async fn named(
    State(service): Service,
    JsonBody(ids): JsonBody<BTreeSet<String>>,
) -> Json<Vec<LabelRuleJson>> {
    let labels = service.scheduler().region_labels();
    Json(ids.iter().filter_map(|id| labels.get(id)).map(LabelRuleJson::of).collect())
}

async fn one(
    State(service): Service,
    Path(id): Path<String>,
) -> Result<Json<LabelRuleJson>, HttpError> {
    let found = service.scheduler().region_labels().get(&id).map(LabelRuleJson::of);
    Ok(Json(found.ok_or(RequestError::RuleNotFound(id))?))
}

async fn put(service: Service, JsonBody(rule): JsonBody<LabelRuleJson>) -> HttpResult {
    patch(service, JsonBody(PatchJson { sets: Some(vec![rule]), deletes: None })).await
}

async fn remove(service: Service, Path(id): Path<String>) -> HttpResult {
    patch(service, JsonBody(PatchJson { sets: None, deletes: Some([id].into()) })).await
}

async fn patch(State(service): Service, JsonBody(patch): JsonBody<PatchJson>) -> HttpResult {
    let put = patch.sets.into_iter().flatten().map(LabelRuleJson::parse);
    let put = put.collect::<Result<_, _>>()?;
    let patch = LabelPatch { removed: patch.deletes.unwrap_or_default(), put };
    service.scheduler().patch_region_labels(patch).await?;
    Ok(Json("The label rules are updated.".into()))
}
