//! Long lists of the HTTP API.

use super::*;

/// PD's clients page with a limit of up to 10,240, and take a shorter list for the last one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_list_of_regions_is_complete() {
    const LIMIT: u64 = 10_240;
    let mut world = TestScheduler::new().await;
    let (store, _) = world.bootstrap().await;
    let (reports, mut answers) = world.heartbeats().await;
    let bound = |number: u64| format!("{number:05}").into();
    for number in 0..=LIMIT {
        let id = 1_000 + 2 * number;
        let region = region(id, "", "", 2, &[(id + 1, store.id)]);
        let region =
            metapb::Region { start_key: bound(number), end_key: bound(number + 1), ..region };
        reports.send(world.report(region)).await.unwrap();
    }
    drop(reports);
    while answers.next().await.is_some() {}

    let url = format!("/pd/api/v1/regions/key?limit={LIMIT}");
    let request = axum::http::Request::get(url).body(tonic::body::Body::empty()).unwrap();
    let response = tower::ServiceExt::oneshot(world.channel.clone(), request).await.unwrap();
    let body = axum::body::to_bytes(axum::body::Body::new(response.into_body()), usize::MAX).await;
    let list: Value = serde_json::from_slice(&body.unwrap()).unwrap();
    assert_eq!(list["count"], LIMIT);
    let ids = list["regions"].as_array().unwrap().iter().map(|it| it["id"].as_u64().unwrap());
    assert!(ids.eq((0..LIMIT).map(|number| 1_000 + 2 * number)));
    world.stop().await;
}
