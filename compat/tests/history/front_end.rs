//! Execution of plans by a client in another process, such as `go/history`.

use std::io::Write;
use std::net::TcpStream;
use std::process::Command;

use kiva_launcher::{Process, READY, START_TIMEOUT};
use serde_json::{Value, json};

use crate::TIMEOUT;
use crate::model::{Lists, Outcome, Plan, decode_list};

pub struct FrontEnd(Process);

impl FrontEnd {
    pub fn start(command: &mut Command) -> Self {
        Self(Process::start(command, READY, START_TIMEOUT, None).expect("the client connects"))
    }

    pub fn execute(&self, plan: &Plan) -> (Lists, Outcome) {
        let request = json!({
            "ID": plan.id,
            "Pessimistic": plan.mode.pessimistic,
            "AsyncCommit": plan.mode.async_commit,
            "OnePC": plan.mode.one_pc,
            "Reads": plan.reads,
            "Writes": plan.writes,
            "Checked": plan.checked,
        });
        let reply = self.call(&request).expect("the client answers");
        let text = |value: &Value| value.as_str().expect("a string").to_owned();
        let outcome = match &*text(&reply["Outcome"]) {
            "committed" => Outcome::Committed,
            "refused" => Outcome::Refused(text(&reply["Error"])),
            "unknown" => Outcome::Unknown(text(&reply["Error"])),
            other => panic!("`{other}` is no outcome"),
        };
        let lists = reply["Snapshot"].as_object().expect("an object").iter();
        (lists.map(|(key, list)| (key.clone(), decode_list(&text(list)))).collect(), outcome)
    }

    fn call(&self, request: &Value) -> anyhow::Result<Value> {
        let mut stream = TcpStream::connect(&self.0.address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(format!("{request}\n").as_bytes())?;
        Ok(serde_json::from_str(&std::io::read_to_string(stream)?)?)
    }
}
