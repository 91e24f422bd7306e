//! Compiles the .proto files: to Rust messages and services with `tonic-prost-build`, and to the descriptors from which
//! the JSON API is derived. It does not need `protoc`.

use std::error::Error;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::{env, fs};

use prost::Message;
use prost_types::FileDescriptorSet;

/// The .proto files. Their imports are in the same directory.
const FILES: &[&str] = &[
    "mvccpb.proto",
    "authpb.proto",
    "header.proto",
    "kv.proto",
    "watch.proto",
    "lease.proto",
    "cluster.proto",
    "maintenance.proto",
    "auth.proto",
    "v3lockpb.proto",
    "v3electionpb.proto",
    "health.proto",
    "reflection.proto",
    "reflection_old.proto",
    "kvorumpb.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    #[allow(clippy::print_stdout, reason = "build scripts pass instructions to cargo on stdout")]
    for file in FILES {
        println!("cargo::rerun-if-changed=proto/{file}");
    }
    let descriptors = protox::compile(FILES, ["proto"])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    fs::write(out.join("methods.rs"), method_table_source(&descriptors)?)?;
    // Bytes fields share the receive buffer instead of copying from it.
    tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    Ok(())
}

/// The methods of all services as Rust source, so that code that only needs their names does not have to decode
/// descriptors.
fn method_table_source(descriptors: &FileDescriptorSet) -> Result<String, Box<dyn Error>> {
    let mut list = "&[\n".to_owned();
    for file in &descriptors.file {
        for service in &file.service {
            for method in &service.method {
                writeln!(
                    list,
                    "Method {{ service: \"{}.{}\", name: \"{}\", streams_in: {}, streams_out: {} }},",
                    file.package(),
                    service.name(),
                    method.name(),
                    method.client_streaming(),
                    method.server_streaming(),
                )?;
            }
        }
    }
    Ok(list + "]")
}
