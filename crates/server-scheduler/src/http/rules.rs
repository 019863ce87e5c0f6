//! Placement rules, by themselves and in groups.
//!
//! The rules of the administrator appear as the group `pd`, which is read-only here. Every other
//! group exists, and is empty until it is changed.

use std::collections::BTreeSet;

use axum::extract::{Path, State};
use axum::http::Uri;
use axum::routing::{get, post};
use axum::{Json, Router};
use kiva_scheduler::coordinator::PlacementProgress;
use kiva_scheduler::rules::{GroupChange, OWN_GROUP, Rule};
use kiva_scheduler::{RequestError, Scheduler};
use serde::Deserialize;

use super::handler::boxed;
use super::json_body::JsonBody;
use super::query::{UrlQuery, hex_range, invalid};
use super::rule_json::{BundleJson, GroupJson, RuleJson};
use super::{HttpError, HttpResult};
use crate::service::scheduler::SchedulerService;

type Service = State<SchedulerService>;
type Changes = Vec<(String, GroupChange)>;

pub(super) fn routes() -> Router<SchedulerService> {
    Router::new()
        .route("/config/rule", post(boxed(put_rule)))
        .route("/config/rule/{group}/{id}", get(boxed(rule)).delete(boxed(remove_rule)))
        .route("/config/rules", get(boxed(rules)))
        .route("/config/rules/batch", post(boxed(change_rules)))
        .route("/config/rules/group/{group}", get(boxed(rules_of)))
        .route("/config/rule_group", post(boxed(configure_group)))
        .route("/config/rule_group/{group}", get(boxed(group)).delete(boxed(reset_group)))
        .route("/config/rule_groups", get(boxed(groups)))
        .route("/config/placement-rule", get(boxed(bundles)).post(boxed(put_bundles)))
        .route(
            "/config/placement-rule/{group}",
            get(boxed(bundle)).post(boxed(put_bundle)).delete(boxed(remove_bundle)),
        )
        .route("/regions/replicated", get(boxed(replicated)))
}

fn bundle_of(scheduler: &Scheduler, name: &str) -> BundleJson {
    let group = scheduler.rules().groups().get(name);
    let rules = match name {
        OWN_GROUP => own_rules(scheduler),
        _ => group.rules.values().map(|rule| RuleJson::of_group(name, rule)).collect(),
    };
    BundleJson {
        group_id: name.to_owned(),
        group_index: group.index,
        group_override: group.overrides,
        rules: Some(rules),
    }
}

/// Returns the rules of the administrator, or else the one that applies without them.
fn own_rules(scheduler: &Scheduler) -> Vec<RuleJson> {
    let mut own: Vec<_> = scheduler.rules().iter().cloned().collect();
    if own.is_empty() {
        own.push(Rule { name: "default".to_owned(), ..Rule::any_voters(scheduler.replicas()) });
    }
    own.iter().map(|rule| RuleJson::of(OWN_GROUP, rule)).collect()
}

/// Returns all groups in the order in which they apply.
fn all_bundles(scheduler: &Scheduler) -> Vec<BundleJson> {
    let rules = scheduler.rules();
    let names = [OWN_GROUP].into_iter().chain(rules.groups().iter().map(|(name, _)| name));
    let mut all: Vec<_> = names.map(|name| bundle_of(scheduler, name)).collect();
    all.sort_by_key(|bundle| bundle.group_index);
    all
}

fn position(bundle: BundleJson) -> GroupJson {
    GroupJson { id: bundle.group_id, index: bundle.group_index, r#override: bundle.group_override }
}

async fn bundles(State(service): Service) -> Json<Vec<BundleJson>> {
    Json(all_bundles(service.scheduler()))
}

async fn bundle(State(service): Service, Path(group): Path<String>) -> Json<BundleJson> {
    Json(bundle_of(service.scheduler(), &group))
}

async fn groups(State(service): Service) -> Json<Vec<GroupJson>> {
    Json(all_bundles(service.scheduler()).into_iter().map(position).collect())
}

async fn group(State(service): Service, Path(group): Path<String>) -> Json<GroupJson> {
    Json(position(bundle_of(service.scheduler(), &group)))
}

async fn rules(State(service): Service) -> Json<Vec<RuleJson>> {
    Json(all_bundles(service.scheduler()).into_iter().filter_map(|it| it.rules).flatten().collect())
}

async fn rules_of(State(service): Service, Path(group): Path<String>) -> Json<Vec<RuleJson>> {
    Json(bundle_of(service.scheduler(), &group).rules.unwrap_or_default())
}

async fn rule(
    State(service): Service,
    Path((group, id)): Path<(String, String)>,
) -> Result<Json<RuleJson>, HttpError> {
    let mut rules = bundle_of(service.scheduler(), &group).rules.into_iter().flatten();
    Ok(Json(rules.find(|rule| rule.id == id).ok_or(RequestError::RuleNotFound(id))?))
}

async fn save(service: &SchedulerService, changes: Changes) -> HttpResult {
    service.scheduler().change_rule_groups(changes).await?;
    Ok(Json("The rules are updated.".into()))
}

async fn put_rule(State(service): Service, JsonBody(rule): JsonBody<RuleJson>) -> HttpResult {
    save(&service, vec![(rule.group_id.clone(), GroupChange::PutRule(rule.parse()?))]).await
}

async fn remove_rule(
    State(service): Service,
    Path((group, id)): Path<(String, String)>,
) -> HttpResult {
    save(&service, vec![(group, GroupChange::RemoveRule(id))]).await
}

/// Addition or removal of a rule in a batch.
#[derive(Deserialize)]
struct RuleAction {
    action: String,
    #[serde(default)]
    delete_by_id_prefix: bool,
    #[serde(flatten)]
    rule: RuleJson,
}

async fn change_rules(
    State(service): Service,
    JsonBody(actions): JsonBody<Vec<RuleAction>>,
) -> HttpResult {
    let change = |RuleAction { action, delete_by_id_prefix, rule }| {
        let group = rule.group_id.clone();
        let change = match (action.as_str(), delete_by_id_prefix) {
            ("add", _) => GroupChange::PutRule(rule.parse()?),
            ("del", false) => GroupChange::RemoveRule(rule.id),
            ("del", true) => GroupChange::RemoveRules(rule.id),
            _ => return Err(invalid("action", "is not add or del")),
        };
        Ok((group, change))
    };
    let changes = actions.into_iter().map(change).collect::<Result<_, _>>()?;
    save(&service, changes).await
}

async fn configure_group(
    State(service): Service,
    JsonBody(group): JsonBody<GroupJson>,
) -> HttpResult {
    let change = GroupChange::Configure { index: group.index, overrides: group.r#override };
    save(&service, vec![(group.id, change)]).await
}

async fn reset_group(service: Service, Path(id): Path<String>) -> HttpResult {
    configure_group(service, JsonBody(GroupJson { id, ..GroupJson::default() })).await
}

/// Appends the changes that replace a group with a bundle.
fn replace(bundle: BundleJson, changes: &mut Changes) -> Result<(), RequestError> {
    let BundleJson { group_id, group_index: index, group_override: overrides, rules } = bundle;
    changes.push((group_id.clone(), GroupChange::Remove));
    changes.push((group_id.clone(), GroupChange::Configure { index, overrides }));
    let mut names = BTreeSet::new();
    for rule in rules.into_iter().flatten() {
        if !rule.group_id.is_empty() && rule.group_id != group_id {
            return Err(invalid("group_id", "of a rule is not that of its bundle"));
        }
        if !names.insert(rule.id.clone()) {
            return Err(invalid("id", "is used by two rules of a bundle"));
        }
        changes.push((group_id.clone(), GroupChange::PutRule(rule.parse()?)));
    }
    Ok(())
}

/// Replaces the given groups. Without `?partial`, whose value PD ignores, all others are removed.
async fn put_bundles(
    State(service): Service,
    uri: Uri,
    JsonBody(bundles): JsonBody<Vec<BundleJson>>,
) -> HttpResult {
    let mut changes = Changes::new();
    if UrlQuery::of(&uri)?.get("partial").is_none() {
        let rules = service.scheduler().rules();
        let names = rules.groups().iter().map(|(name, _)| name.to_owned());
        changes.extend(names.map(|name| (name, GroupChange::Remove)));
    }
    bundles.into_iter().try_for_each(|bundle| replace(bundle, &mut changes))?;
    save(&service, changes).await
}

async fn put_bundle(
    State(service): Service,
    Path(group_id): Path<String>,
    JsonBody(bundle): JsonBody<BundleJson>,
) -> HttpResult {
    if !bundle.group_id.is_empty() && bundle.group_id != group_id {
        return Err(invalid("group_id", "is not the group of the path").into());
    }
    let mut changes = Changes::new();
    replace(BundleJson { group_id, ..bundle }, &mut changes)?;
    save(&service, changes).await
}

async fn remove_bundle(State(service): Service, Path(group): Path<String>, uri: Uri) -> HttpResult {
    UrlQuery::of(&uri)?.refuse("regexp")?;
    save(&service, vec![(group, GroupChange::Remove)]).await
}

/// Progress of the regions from `startKey` to `endKey` towards their rules.
async fn replicated(State(service): Service, uri: Uri) -> HttpResult {
    let query = UrlQuery::of(&uri)?;
    let range = hex_range(query.text("startKey"), query.text("endKey"))?;
    let progress = match service.blocking(move |it| it.placement_progress(&range)).await {
        PlacementProgress::Replicated => "REPLICATED",
        PlacementProgress::InProgress => "INPROGRESS",
        PlacementProgress::Pending => "PENDING",
    };
    Ok(Json(progress.into()))
}
