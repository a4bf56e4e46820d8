//! Generates Rust from every `.proto` under `proto/quorate`, and one descriptor set for gRPC reflection.
//! Also implements `proto::Rpc` for every request of the public API, from the options of its method.
//! It uses protox, which is pure Rust, so the build does not need `protoc`.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use protox::prost_reflect::prost_types::{FileDescriptorSet, method_options::IdempotencyLevel};

/// The package that clients use.
const PUBLIC_PACKAGE: &str = "quorate.v1";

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
    Ok(())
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
