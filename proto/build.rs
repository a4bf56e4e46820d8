//! Generates Rust from every `.proto` under `proto/quorate`, and one descriptor set for gRPC reflection.
//! Also implements `proto::Rpc` for every request of the public API, from the options of its method.
//! It uses protox, which is pure Rust, so the build does not need `protoc`.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use protox::prost_reflect::prost_types::{FileDescriptorSet, method_options::IdempotencyLevel};

/// The package that clients use.
const PUBLIC_PACKAGE: &str = "quorate.v1";
/// Methods that were added to a released service. Programs that implement its server trait must compile
/// without them.
const ADDED_METHODS: &[(&str, &str)] = &[
    ("quorate.node.v1", "hold_clients"),
    ("quorate.node.v1", "log_time"),
    ("quorate.node.v1", "reach"),
    ("quorate.node.v1", "report_batch"),
    ("quorate.raft.v1", "poll_leader"),
    ("quorate.raft.v1", "share_addresses"),
    ("quorate.raft.v1", "watch_leader"),
    (PUBLIC_PACKAGE, "confirm_hold"),
    (PUBLIC_PACKAGE, "drain_servers"),
    (PUBLIC_PACKAGE, "export_errant"),
    (PUBLIC_PACKAGE, "finish_upgrade"),
    (PUBLIC_PACKAGE, "get_binlog_positions"),
    (PUBLIC_PACKAGE, "get_cluster_policy"),
    (PUBLIC_PACKAGE, "get_node_report"),
    (PUBLIC_PACKAGE, "get_recovery_context"),
    (PUBLIC_PACKAGE, "list_assessments"),
    (PUBLIC_PACKAGE, "list_drills"),
    (PUBLIC_PACKAGE, "retire_replica"),
    (PUBLIC_PACKAGE, "return_servers"),
    (PUBLIC_PACKAGE, "set_cluster_policy"),
    (PUBLIC_PACKAGE, "set_primary"),
    (PUBLIC_PACKAGE, "set_server_lock"),
    (PUBLIC_PACKAGE, "start_drill"),
    (PUBLIC_PACKAGE, "wait_drill"),
    (PUBLIC_PACKAGE, "watch_holds"),
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=quorate");
    let mut files = Vec::new();
    collect(Path::new("quorate"), &mut files)?;
    files.sort();

    let descriptors = protox::compile(&files, ["."])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("quorate.descriptors"), prost::Message::encode_to_vec(&descriptors))?;
    fs::write(out.join("rpcs.rs"), rpcs(&descriptors))?;
    tonic_prost_build::configure()
        .emit_rerun_if_changed(false)
        .include_file("quorate.rs")
        .compile_fds(descriptors)?;
    for (package, method) in ADDED_METHODS {
        add_default_body(&out.join(format!("{package}.rs")), method)?;
    }
    box_stream(&out.join(format!("{PUBLIC_PACKAGE}.rs")), "ExportErrant", "ErrantExportPart")?;
    box_stream(&out.join(format!("{PUBLIC_PACKAGE}.rs")), "WatchHolds", "Hold")
}

/// Replaces the associated stream type of an added streaming method by a boxed stream, because an associated
/// type cannot have a default.
fn box_stream(file: &Path, method: &str, item: &str) -> Result<(), Box<dyn std::error::Error>> {
    let mut code = fs::read_to_string(file)?;
    let start = code
        .find(&format!("/// Server streaming response type for the {method} method."))
        .ok_or(format!("no server trait has a stream type for `{method}`"))?;
    let end = start + code[start..].find(';').ok_or("the declaration does not end")?;
    code.replace_range(start..=end, "");
    let boxed = format!("tonic::codegen::BoxStream<super::{item}>");
    for owner in ["Self", "T"] {
        code = code.replace(&format!("{owner}::{method}Stream"), &boxed);
    }
    Ok(fs::write(file, code)?)
}

/// Gives a method of a generated server trait a default body that returns UNIMPLEMENTED.
fn add_default_body(file: &Path, method: &str) -> Result<(), Box<dyn std::error::Error>> {
    let mut code = fs::read_to_string(file)?;
    // The client's method of the same name is `pub`.
    let start =
        code.find(&format!("  async fn {method}(")).ok_or(format!("no server trait has `{method}`"))?;
    let end = start + code[start..].find(';').ok_or("the declaration does not end")?;
    let body = format!(" {{ drop(request); Err(tonic::Status::unimplemented({method:?})) }}");
    code.replace_range(end..=end, &body);
    Ok(fs::write(file, code)?)
}

/// Returns the source of the `Rpc` implementations and of the table `EFFECTS`.
fn rpcs(descriptors: &FileDescriptorSet) -> String {
    let files = || descriptors.file.iter().filter(|file| file.package() == PUBLIC_PACKAGE);
    let (mut code, mut table) = (String::new(), String::new());
    for service in files().flat_map(|file| &file.service) {
        for method in &service.method {
            let path = format!("/{PUBLIC_PACKAGE}.{}/{}", service.name(), method.name());
            let effect = match method.options.as_ref().map(|options| options.idempotency_level()) {
                Some(IdempotencyLevel::NoSideEffects) => "Read",
                Some(IdempotencyLevel::Idempotent) => "IdempotentWrite",
                Some(IdempotencyLevel::IdempotencyUnknown) | None => "Write",
            };
            let request = method.input_type().rsplit('.').next().unwrap_or_default();
            let message = files().flat_map(|file| &file.message_type).find(|found| found.name() == request);
            let has =
                |name| message.is_some_and(|found| found.field.iter().any(|field| field.name() == name));
            assert_eq!(
                effect == "IdempotentWrite",
                has("request_id"),
                "{path}: a method has `option idempotency_level = IDEMPOTENT` exactly if its request has a `request_id`"
            );
            table += &format!("({path:?}, Effect::{effect}),\n");
            code += &format!(
                "impl Rpc for v1::{request} {{\n\
                 const NAME: &'static str = {request:?};\n\
                 const PATH: &'static str = {path:?};\n\
                 const EFFECT: Effect = Effect::{effect};\n"
            );
            if has("stale") {
                code += "fn stale(&self) -> Option<bool> { Some(self.stale) }\n";
            }
            for (field, kind) in [("by", "String"), ("request_id", "String"), ("validate_only", "bool")] {
                if has(field) {
                    code += &format!(
                        "fn {field}_mut(&mut self) -> Option<&mut {kind}> {{ Some(&mut self.{field}) }}\n"
                    );
                }
            }
            code += "}\n";
        }
    }
    format!("{code}const EFFECTS: &[(&str, Effect)] = &[\n{table}];\n")
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            collect(&path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "proto") {
            files.push(path);
        }
    }
    Ok(())
}
