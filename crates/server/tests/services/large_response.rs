//! Reads of more than fits into a response of the smallest store, as official clients make them.

use bytes::Bytes;
use kiva_api::wire::StoreResponse;
use kiva_base::{KeyRange, split_mix};
use kiva_client::{Client, Key, Options};
use kiva_coprocessor::tipb::{
    AnalyzeColumnsReq, AnalyzeColumnsResp, AnalyzeReq, AnalyzeType, ColumnInfo, DagRequest,
    ExecType, PlanStep, SelectResponse, TableScan,
};
use kiva_node::ClusterOptions;
use kiva_proto::kvrpcpb::{Context, RawScanRequest, ScanRequest};
use kiva_proto::{coprocessor, metapb};
use prost::Message;

use crate::cluster::{Cluster, get};

/// Values of 4 MiB: more than a response of 16 MiB has room for.
const COUNT: u8 = 5;
const VALUE_SIZE: usize = 4 << 20;
/// Limit of JuiceFS's scans.
const LIMIT: u32 = 10_240;

async fn smallest_store() -> (Cluster, Client) {
    let mut options = ClusterOptions::default();
    options.config.store.memory_bytes = 128 << 20;
    let cluster = Cluster::start_with("1", options);
    let client = Client::connect([cluster.scheduler_address.to_string()], Options::default());
    let client = client.await.expect("the cluster runs");
    (cluster, client)
}

/// Key of a row of table 7.
fn row_key(handle: u8) -> Key {
    let ordered = |int: u8| [0x80, 0, 0, 0, 0, 0, 0, int];
    Key::from([&b"t"[..], &ordered(7), b"_r", &ordered(handle)].concat())
}

/// Row whose first column has [`VALUE_SIZE`] bytes of noise, which is quick to decompress.
fn row() -> Bytes {
    let mut row = vec![8, 2, 2];
    prost::encoding::encode_varint(2 * VALUE_SIZE as u64, &mut row);
    row.extend((0..VALUE_SIZE as u64 / 8).flat_map(|it| split_mix::mix(it).to_le_bytes()));
    row.into()
}

/// Commits the rows, and returns a timestamp at which they are visible.
async fn commit_rows(client: &Client) -> u64 {
    let row = row();
    for handle in 0..COUNT {
        let mut txn = client.begin().await.expect("a timestamp");
        txn.put(row_key(handle), row.clone());
        txn.commit().await.expect("no conflict");
    }
    // The read resolves locks that are not committed yet.
    let snapshot = client.snapshot(client.timestamp().await.expect("a timestamp"));
    assert_eq!(snapshot.scan(KeyRange::ALL, 99).await.expect("a scan").len(), usize::from(COUNT));
    client.timestamp().await.expect("a timestamp").0
}

/// Sends a request to the first region, which is split for it, and then to each of the new ones.
async fn responses_after_split<R: StoreResponse>(
    cluster: &Cluster,
    call: impl AsyncFn(Context, &metapb::Region) -> R,
) -> Vec<R> {
    let context = cluster.context().await;
    let error = call(context.clone(), &metapb::Region::default()).await.take_region_error();
    let error = error.expect("the response is too large");
    let split = error.epoch_not_match.unwrap_or_else(|| panic!("{}", error.message));
    let old_epoch = context.region_epoch;
    let mut responses = Vec::new();
    for region in &split.current_regions {
        let context = Context {
            region_id: region.id,
            region_epoch: region.region_epoch,
            peer: region.peers.first().copied(),
            ..context.clone()
        };
        let response = loop {
            let mut response = call(context.clone(), region).await;
            let Some(error) = response.take_region_error() else { break response };
            // The answer to a split comes before the store serves the new regions.
            let mut listed = error.epoch_not_match.iter().flat_map(|it| &it.current_regions);
            let is_starting = error.not_leader.is_some()
                || error.region_not_found.is_some()
                || listed.any(|it| it.region_epoch == old_epoch);
            assert!(is_starting, "{}", error.message);
        };
        responses.push(response);
    }
    responses
}

/// Returns the results of a plan over all rows, without paging.
async fn results(kind: i64, plan: impl Message) -> Vec<Bytes> {
    let (cluster, client) = smallest_store().await;
    let start_ts = commit_rows(&client).await;
    let responses = responses_after_split(&cluster, async |context, region| {
        let user_key = |bound: &Bytes| match kiva_base::codec::decode_bytes(bound) {
            Ok((key, _)) => Bytes::copy_from_slice(&key),
            Err(_) => Bytes::new(),
        };
        let region = KeyRange::new(user_key(&region.start_key), user_key(&region.end_key));
        let rows = KeyRange::new(row_key(0).0, row_key(COUNT).0).expect("ascending");
        let rows = rows.intersect(&region.expect("ascending"));
        let range = coprocessor::KeyRange { start: rows.start().clone(), end: rows.end().clone() };
        let request = coprocessor::Request {
            context: Some(context),
            tp: kind,
            data: plan.encode_to_vec().into(),
            ranges: vec![range],
            start_ts,
            ..Default::default()
        };
        cluster.store_client().await.coprocessor(request).await.expect("an answer").into_inner()
    });
    responses.await.into_iter().map(|response| response.data).collect()
}

fn blob_column() -> Vec<ColumnInfo> {
    vec![ColumnInfo { column_id: 1, tp: 252, collation: 63, ..Default::default() }]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_raw_scan_gets_its_pairs_and_only_other_clients_need_a_split() {
    let (cluster, client) = smallest_store().await;
    let before = cluster.context().await;
    let row = row();
    for handle in 0..COUNT {
        client.raw().put(row_key(handle), row.clone()).await.unwrap();
    }
    assert_eq!(client.raw().scan(KeyRange::ALL, 99).await.unwrap().len(), usize::from(COUNT));
    let unchanged = cluster.store_client().await.raw_get(get(&before, "k")).await.unwrap();
    assert_eq!(unchanged.into_inner().region_error, None);

    let responses = responses_after_split(&cluster, async |context, _| {
        let scan = RawScanRequest { context: Some(context), limit: LIMIT, ..Default::default() };
        cluster.store_client().await.raw_scan(scan).await.unwrap().into_inner()
    });
    let pairs: Vec<_> = responses.await.into_iter().flat_map(|response| response.kvs).collect();
    assert!(pairs.iter().map(|pair| Key(pair.key.clone())).eq((0..COUNT).map(row_key)));
    assert!(pairs.iter().all(|pair| pair.value == row));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transactional_scan_gets_its_pairs() {
    let (cluster, client) = smallest_store().await;
    let version = commit_rows(&client).await;
    let responses = responses_after_split(&cluster, async |context, _| {
        let context = Some(context);
        let scan = ScanRequest { context, limit: LIMIT, version, ..Default::default() };
        cluster.store_client().await.kv_scan(scan).await.unwrap().into_inner()
    });
    let pairs = responses.await.into_iter().flat_map(|response| response.pairs);
    assert!(pairs.map(|pair| Key(pair.key)).eq((0..COUNT).map(row_key)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_without_paging_gets_its_rows() {
    let tbl_scan = Some(TableScan { columns: blob_column(), ..Default::default() });
    let scan = PlanStep { tp: ExecType::TypeTableScan as i32, tbl_scan, ..Default::default() };
    let plan = DagRequest { executors: vec![scan], output_offsets: vec![0], ..Default::default() };
    let mut size = 0;
    for result in results(kiva_coprocessor::DAG, plan).await {
        let chunks = SelectResponse::decode(result).unwrap().chunks;
        size += chunks.iter().map(|chunk| chunk.rows_data.len()).sum::<usize>();
    }
    assert_eq!(size / VALUE_SIZE, usize::from(COUNT));
}

/// TiDB samples every row of a table that has fewer than 110,000.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statistics_get_all_their_samples() {
    let columns =
        AnalyzeColumnsReq { columns_info: blob_column(), sample_rate: 1.0, ..Default::default() };
    let tp = AnalyzeType::TypeFullSampling as i32;
    let plan = AnalyzeReq { tp, col_req: Some(columns), ..Default::default() };
    let mut samples = 0;
    for result in results(kiva_coprocessor::ANALYZE, plan).await {
        samples += AnalyzeColumnsResp::decode(result).unwrap().row_collector.unwrap().samples.len();
    }
    assert_eq!(samples, usize::from(COUNT));
}
