//! Formats API responses as orchestrator's command line prints them, mostly as one server per line.

use serde_json::Value;

/// The part of a response that is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputFormat {
    Nothing,
    /// A string or a number, or one line for each element of a list.
    Text,
    /// The whole response, as JSON.
    Json,
    /// `host:port`, where the response is an instance key or a list of keys.
    Key,
    /// `host:port`, where the response is an instance or a list of instances.
    Server,
    /// The server and its source: `db2:3306<db1:3306`.
    Moved,
    /// The server that was promoted.
    Successor,
    /// The server's source.
    Source,
    /// The field at this JSON pointer, for each element of the response.
    Field(&'static str),
    /// The name and the alias of each cluster, with this separator.
    Aliases(char),
    /// Each server with its promotion rule.
    Rules,
    /// The cluster, its alias, the pool and the server, separated by tabs.
    Pools,
    /// The server, if both replication threads are in this state (1: running, 0: stopped).
    IfThreads(i64),
    /// The servers whose replication has stopped with an error.
    Broken,
    /// The servers whose replication is running.
    Running,
    /// Each problem, with its server and cluster.
    Analysis,
    /// The datacenter that contains the most servers.
    MostCommonDatacenter,
    /// The server's key, if the response's message is `true`.
    IfTrue,
}

/// Formats a response.
pub fn text(show: OutputFormat, body: &Value) -> String {
    let details = if body.get("Code").is_some() { &body["Details"] } else { body };
    let items: Vec<&Value> = match details {
        Value::Array(all) => all.iter().collect(),
        Value::Null => Vec::new(),
        item => vec![item],
    };
    let each = |format_item: &dyn Fn(&Value) -> Option<String>| -> String {
        items.iter().filter_map(|item| format_item(item)).map(|line| line + "\n").collect()
    };
    match show {
        OutputFormat::Nothing => String::new(),
        OutputFormat::Json => format!("{body:#}\n"),
        OutputFormat::Text if details == "" && details != body => String::new(),
        OutputFormat::Text => each(&|item| Some(plain(item))),
        OutputFormat::Key => each(&|item| Some(key(item))),
        OutputFormat::Server => each(&|item| Some(key(&item["Key"]))),
        OutputFormat::Source => {
            each(&|item| (item["MasterKey"]["Port"] != 0).then(|| key(&item["MasterKey"])))
        }
        OutputFormat::Moved => {
            each(&|item| Some(format!("{}<{}", key(&item["Key"]), key(&item["MasterKey"]))))
        }
        OutputFormat::Successor => each(&|item| Some(key(&item["SuccessorKey"]))),
        OutputFormat::Field(pointer) => each(&|item| item.pointer(pointer).map(plain)),
        OutputFormat::Rules => each(&|item| Some(format!("{} {}", key(item), plain(&item["PromotionRule"])))),
        OutputFormat::Pools => each(&|item| {
            let columns = ["ClusterName", "ClusterAlias", "Pool"].map(|name| plain(&item[name]));
            Some(format!("{}\t{}", columns.join("\t"), key(&item["Key"])))
        }),
        OutputFormat::Aliases(separator) => each(&|item| {
            Some(format!("{}{separator}{}", plain(&item["ClusterName"]), plain(&item["ClusterAlias"])))
        }),
        OutputFormat::IfThreads(state) => {
            each(&|item| both_threads_are(item, state).then(|| key(&item["Key"])))
        }
        OutputFormat::Running => each(&|item| both_threads_are(item, 1).then(|| key(&item["Key"]))),
        OutputFormat::Broken => {
            let failed = |item: &Value| {
                !plain(&item["LastSQLError"]).is_empty() || !plain(&item["LastIOError"]).is_empty()
            };
            each(&|item| (!both_threads_are(item, 1) && failed(item)).then(|| key(&item["Key"])))
        }
        OutputFormat::Analysis => each(&|item| Some(analysis(item))),
        OutputFormat::MostCommonDatacenter => most_common_datacenter(&items),
        OutputFormat::IfTrue => each(&|item| (plain(&body["Message"]) == "true").then(|| key(item))),
    }
}

fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        Value::Array(all) => all.iter().map(plain).collect::<Vec<_>>().join("\n"),
        other => other.to_string(),
    }
}

fn key(key: &Value) -> String {
    format!("{}:{}", plain(&key["Hostname"]), plain(&key["Port"]))
}

fn both_threads_are(server: &Value, state: i64) -> bool {
    let is = |name: &str| server[name].as_i64() == Some(state);
    is("ReplicationSQLThreadState") && is("ReplicationIOThreadState")
}

fn analysis(entry: &Value) -> String {
    let what = match plain(&entry["Analysis"]).as_str() {
        "NoProblem" => plain(&entry["StructureAnalysis"][0]),
        failure => failure.to_owned(),
    };
    let cluster = plain(&entry["ClusterDetails"]["ClusterName"]);
    format!("{} (cluster {cluster}): {what}", key(&entry["AnalyzedInstanceKey"]))
}

fn most_common_datacenter(servers: &[&Value]) -> String {
    let names: Vec<String> = servers.iter().map(|server| plain(&server["DataCenter"])).collect();
    let count = |name: &&String| names.iter().filter(|other| other == name).count();
    names.iter().max_by_key(count).map(|name| format!("{name}\n")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn servers_are_printed_a_line_each() {
        let server = |host: &str, state: i64| {
            json!({
                "Key": {"Hostname": host, "Port": 3306},
                "MasterKey": {"Hostname": "db1", "Port": 3306},
                "ReplicationSQLThreadState": state,
                "ReplicationIOThreadState": state,
                "LastSQLError": if state == 1 { "" } else { "1062: Duplicate entry" },
                "LastIOError": "",
            })
        };
        let all = json!([server("db2", 1), server("db3", 0)]);
        assert_eq!(text(OutputFormat::Server, &all), "db2:3306\ndb3:3306\n");
        assert_eq!(text(OutputFormat::Running, &all), "db2:3306\n");
        assert_eq!(text(OutputFormat::Broken, &all), "db3:3306\n");
        let done = json!({"Code": "OK", "Message": "true", "Details": server("db2", 1)});
        assert_eq!(text(OutputFormat::Moved, &done), "db2:3306<db1:3306\n");
        assert_eq!(text(OutputFormat::IfThreads(0), &done), "");
        let empty = json!({"Code": "OK", "Message": "", "Details": null});
        assert_eq!(text(OutputFormat::Text, &empty), "");
        assert_eq!(text(OutputFormat::Text, &json!("healthy")), "healthy\n");
    }
}
