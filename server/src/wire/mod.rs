//! The protocol that clients speak: the table of methods, statuses, and gRPC framing. It has no state.

pub mod describe;
mod grpc;
mod method;
mod prefix;
mod status;
mod txn_size;

pub use folkmoot_proto::framing::PREFIX_BYTES;
pub use grpc::{
    GRPC_TIMEOUT, Messages, NOSNIFF, Pieces, Received, ResponseBody, ResponseStream, failed, final_code,
    frame_message, grpc_response, initial_code, plain_text, split_timeout, time_left,
};
pub use method::{Method, ServiceName, split_path};
pub use prefix::prefix_end;
pub use status::{CODES, CallError, UNDECODABLE, cancel_reason, status, undecodable, without_code};
pub use txn_size::{decoded_bytes, has_too_many_ops};
