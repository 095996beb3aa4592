//! Messages and gRPC stubs of the etcd v3 API, generated from the files in `proto/`.
//!
//! Apart from [`framing`], this crate has no helpers, checks or conversions. The other modules have the names of the
//! protobuf packages, which are part of the path of every request.
//! Field numbers and names are those of etcd and never change.
//!
//! All `bytes` fields are [`bytes::Bytes`]: decoding from a `Bytes` shares its memory instead of copying it. Clients
//! and servers are built only with the feature `grpc`.
//!
//! `src/gen/` is committed. After you change a `.proto` file, `cargo run -p folkmoot-proto-gen` regenerates it;
//! with `-- --check` it reports files that are out of date.

pub mod framing;

/// Keys, values and events.
#[allow(missing_docs, clippy::all)]
pub mod mvccpb {
    include!("gen/mvccpb.rs");
}

/// Stored users, roles and permissions.
#[allow(missing_docs, clippy::all)]
pub mod authpb {
    include!("gen/authpb.rs");
}

/// The services KV, Watch, Lease, Cluster, Maintenance and Auth, with their messages.
#[allow(missing_docs, clippy::all)]
pub mod etcdserverpb {
    include!("gen/etcdserverpb.rs");
}

/// The lock service.
#[allow(missing_docs, clippy::all)]
pub mod v3lockpb {
    include!("gen/v3lockpb.rs");
}

/// The election service.
#[allow(missing_docs, clippy::all)]
pub mod v3electionpb {
    include!("gen/v3electionpb.rs");
}

/// The services that etcd does not have.
#[allow(missing_docs, clippy::all)]
pub mod folkmootpb {
    include!("gen/folkmootpb.rs");
}

/// The health service of gRPC, package `grpc.health.v1`.
#[allow(missing_docs, clippy::all)]
pub mod health {
    include!("gen/grpc.health.v1.rs");
}

/// Encoded `google.protobuf.FileDescriptorSet` of all messages and services, for conversions at run time.
pub const DESCRIPTOR_SET: &[u8] = include_bytes!("gen/descriptor.bin");

#[cfg(test)]
mod tests;
