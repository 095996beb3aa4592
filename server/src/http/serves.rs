//! Which kinds of requests a listener serves.

use http::Response;
use tonic::Status;

use super::body::ResponseBody;
use super::plain;
use super::unary::failed;

/// Kinds of requests that a listener answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Serves {
    /// gRPC calls and plain HTTP requests.
    Everything,
    /// gRPC calls.
    Grpc,
    /// Plain HTTP requests.
    Http,
    /// Plain HTTP requests for metrics and health checks.
    Metrics,
}

impl Serves {
    /// Returns the label that etcd's logs use for this kind of traffic.
    pub fn traffic(self) -> &'static str {
        match self {
            Self::Everything => "grpc+http",
            Self::Grpc => "grpc",
            Self::Http | Self::Metrics => "http",
        }
    }

    /// Returns an error response if the listener does not serve this kind of request, or `None` if it does.
    pub fn refuse(self, is_grpc: bool) -> Option<Response<ResponseBody>> {
        match (self, is_grpc) {
            (Self::Everything, _) | (Self::Grpc, true) | (Self::Http | Self::Metrics, false) => None,
            (Self::Grpc, false) => Some(plain::unknown_path()),
            (Self::Http | Self::Metrics, true) => {
                Some(failed(Status::unimplemented("this listener serves no gRPC calls")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_answers_only_its_own_requests() {
        for serves in [Serves::Everything, Serves::Grpc] {
            assert!(serves.refuse(true).is_none(), "{serves:?}");
        }
        for serves in [Serves::Everything, Serves::Http, Serves::Metrics] {
            assert!(serves.refuse(false).is_none(), "{serves:?}");
        }
        assert_eq!(Serves::Grpc.refuse(false).expect("is refused").status(), 404);
        for serves in [Serves::Http, Serves::Metrics] {
            assert_eq!(serves.refuse(true).expect("is refused").headers()["grpc-status"], "12");
        }
    }
}
