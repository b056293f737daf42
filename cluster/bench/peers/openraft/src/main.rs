//! One node of a durable openraft cluster. `../__init__.py` describes the arguments and the output.
//!
//! Tuning: pipelined replication, batches of up to 4,096 entries, group commit on a preallocated
//! file, and no tracing. `THREADS` is the number of Tokio workers.

mod log;
mod machine;
mod network;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, fmt};

use bytes::Bytes;
use openraft::{BasicNode, Config, SnapshotPolicy};

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Command(Bytes);

impl fmt::Display for Command {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        write!(out, "{} bytes", self.0.len())
    }
}

openraft::declare_raft_types!(pub Types: D = Command, R = u64);

pub type Raft = openraft::Raft<Types, machine::Counter>;

const WARM_UP: Duration = Duration::from_millis(500);

fn main() {
    let mut runtime = match env::var("THREADS").map_or(1, |text| text.parse().unwrap()) {
        1 => tokio::runtime::Builder::new_current_thread(),
        threads => {
            let mut runtime = tokio::runtime::Builder::new_multi_thread();
            runtime.worker_threads(threads);
            runtime
        }
    };
    runtime.enable_all().build().unwrap().block_on(run(env::args().collect()));
}

async fn run(arguments: Vec<String>) {
    let id: usize = arguments[1].parse().unwrap();
    let addresses = &arguments[5..];
    let config = Config {
        heartbeat_interval: 500, // also the timeout of an append
        election_timeout_min: 2000,
        election_timeout_max: 4000,
        max_payload_entries: 4096,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(1_000_000),
        max_in_snapshot_log_to_keep: 500_000,
        ..Default::default()
    };
    let config = Arc::new(config.validate().unwrap());
    let log = log::Log::create(&arguments[2]).unwrap();
    let raft = Raft::new(id as u64, config, network::Network, log, machine::Counter::default()).await.unwrap();
    let server = tokio::spawn(network::serve(addresses[id].clone(), raft.clone()));
    if id != 0 {
        return server.await.unwrap();
    }
    let members: BTreeMap<u64, BasicNode> = (0..).zip(addresses.iter().map(BasicNode::new)).collect();
    raft.initialize(members).await.unwrap();
    raft.wait(None).current_leader(0, "elected").await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    load(raft, arguments[3].parse().unwrap(), arguments[4].parse().unwrap()).await;
    std::process::exit(0);
}

async fn load(raft: Raft, in_flight: usize, seconds: f64) {
    let start = Instant::now() + WARM_UP;
    let deadline = start + Duration::from_secs_f64(seconds);
    let worker = |_| {
        let raft = raft.clone();
        tokio::spawn(async move {
            let mut latencies = Vec::new();
            let mut began = Instant::now();
            while began < deadline {
                raft.client_write(Command(Bytes::from_static(&[b'v'; 100]))).await.unwrap();
                let ended = Instant::now();
                if began >= start {
                    latencies.push((ended - began).as_secs_f64() * 1e3);
                }
                began = ended;
            }
            latencies
        })
    };
    let mut latencies = Vec::new();
    for task in (0..in_flight).map(worker).collect::<Vec<_>>() {
        latencies.extend(task.await.unwrap());
    }
    let count = latencies.len();
    let rate = count as f64 / start.elapsed().as_secs_f64();
    latencies.sort_by(f64::total_cmp);
    let (p50, p99) = (latencies[count / 2], latencies[count * 99 / 100]);
    println!(r#"{{"ops_per_second": {rate}, "p50_ms": {p50}, "p99_ms": {p99}}}"#);
}
