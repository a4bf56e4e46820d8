//! What is printed of an answer: names of servers, a line each, where there is no other text.

use serde_json::Value;

/// Which part of an answer is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Show {
    /// Nothing.
    Nothing,
    /// A text, a number, or a line for each of several.
    Text,
    /// The whole answer, as JSON.
    Json,
    /// It is the key of a server, or of several.
    Key,
    /// The server's.
    Server,
    /// The server's and its source's: `db2:3306<db1:3306`.
    Moved,
    /// The server that took over.
    Successor,
    /// The source's.
    Source,
    /// One field, by its place, of one or of several.
    Field(&'static str),
    /// The name and the alias of each cluster, with this separator.
    Aliases(char),
    /// Each server with its promotion rule.
    Rules,
    /// The cluster, its alias, the pool and the server, separated by tabs.
    Pools,
    /// The server, if both threads run; if none does.
    IfThreads(i64),
    /// Servers whose replication stopped with an error; those where it runs.
    Broken,
    Running,
    /// What is wrong, with where.
    Analysis,
    /// The datacenter that most have.
    MostCommonDatacenter,
    /// The key, if the answer is yes.
    IfTrue,
}

/// The text.
pub fn text(show: Show, body: &Value) -> String {
    let told = if body.get("Code").is_some() { &body["Details"] } else { body };
    let several: Vec<&Value> = match told {
        Value::Array(all) => all.iter().collect(),
        Value::Null => Vec::new(),
        one => vec![one],
    };
    let each = |tell: &dyn Fn(&Value) -> Option<String>| -> String {
        several.iter().filter_map(|one| tell(one)).map(|line| line + "\n").collect()
    };
    match show {
        Show::Nothing => String::new(),
        Show::Json => format!("{body:#}\n"),
        Show::Text if told == "" && told != body => String::new(),
        Show::Text => each(&|one| Some(plain(one))),
        Show::Key => each(&|one| Some(key(one))),
        Show::Server => each(&|one| Some(key(&one["Key"]))),
        Show::Source => each(&|one| (one["MasterKey"]["Port"] != 0).then(|| key(&one["MasterKey"]))),
        Show::Moved => each(&|one| Some(format!("{}<{}", key(&one["Key"]), key(&one["MasterKey"])))),
        Show::Successor => each(&|one| Some(key(&one["SuccessorKey"]))),
        Show::Field(place) => each(&|one| one.pointer(place).map(plain)),
        Show::Rules => each(&|one| Some(format!("{} {}", key(one), plain(&one["PromotionRule"])))),
        Show::Pools => each(&|one| {
            let columns = ["ClusterName", "ClusterAlias", "Pool"].map(|name| plain(&one[name]));
            Some(format!("{}\t{}", columns.join("\t"), key(&one["Key"])))
        }),
        Show::Aliases(separator) => each(&|one| {
            Some(format!("{}{separator}{}", plain(&one["ClusterName"]), plain(&one["ClusterAlias"])))
        }),
        Show::IfThreads(state) => each(&|one| threads(one, state).then(|| key(&one["Key"]))),
        Show::Running => each(&|one| threads(one, 1).then(|| key(&one["Key"]))),
        Show::Broken => {
            let failed = |one: &Value| {
                !plain(&one["LastSQLError"]).is_empty() || !plain(&one["LastIOError"]).is_empty()
            };
            each(&|one| (!threads(one, 1) && failed(one)).then(|| key(&one["Key"])))
        }
        Show::Analysis => each(&|one| Some(analysis(one))),
        Show::MostCommonDatacenter => most_common(&several),
        Show::IfTrue => each(&|one| (plain(&body["Message"]) == "true").then(|| key(one))),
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

fn threads(server: &Value, state: i64) -> bool {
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

fn most_common(servers: &[&Value]) -> String {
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
        assert_eq!(text(Show::Server, &all), "db2:3306\ndb3:3306\n");
        assert_eq!(text(Show::Running, &all), "db2:3306\n");
        assert_eq!(text(Show::Broken, &all), "db3:3306\n");
        let done = json!({"Code": "OK", "Message": "true", "Details": server("db2", 1)});
        assert_eq!(text(Show::Moved, &done), "db2:3306<db1:3306\n");
        assert_eq!(text(Show::IfThreads(0), &done), "");
        let told = json!({"Code": "OK", "Message": "", "Details": null});
        assert_eq!(text(Show::Text, &told), "");
        assert_eq!(text(Show::Text, &json!("healthy")), "healthy\n");
    }
}
