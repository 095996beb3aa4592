//! The fields of Envoy's v3 API that the agent uses. Real clients test the numbers.

use bytes::Bytes;

macro_rules! messages {
    ($($name:ident { $($field:ident: $type:ident $(<$inner:ident>)? = ($($encoding:tt)*),)* })*) => {$(
        #[derive(Clone, PartialEq, prost::Message)]
        pub struct $name {
            $(#[prost($($encoding)*)] pub $field: $type $(<$inner>)?,)*
        }
    )*};
}

messages! {
    Empty {}
    Any {
        type_url: String = (string, tag = "1"),
        value: Bytes = (bytes = "bytes", tag = "2"),
    }
    UInt32Value {
        value: u32 = (uint32, tag = "1"),
    }
    Status {
        message: String = (string, tag = "2"),
    }
    DiscoveryRequest {
        resource_names: Vec<String> = (string, repeated, tag = "3"),
        type_url: String = (string, tag = "4"),
        response_nonce: String = (string, tag = "5"),
        error_detail: Option<Status> = (message, optional, tag = "6"),
    }
    DiscoveryResponse {
        version_info: String = (string, tag = "1"),
        resources: Vec<Any> = (message, repeated, tag = "2"),
        type_url: String = (string, tag = "4"),
        nonce: String = (string, tag = "5"),
    }
    Listener {
        name: String = (string, tag = "1"),
        api_listener: ApiListener = (message, required, tag = "19"),
    }
    ApiListener {
        api_listener: Any = (message, required, tag = "1"),
    }
    HttpConnectionManager {
        route_config: RouteConfiguration = (message, required, tag = "4"),
        http_filters: Vec<HttpFilter> = (message, repeated, tag = "5"),
    }
    HttpFilter {
        name: String = (string, tag = "1"),
        typed_config: Any = (message, required, tag = "4"),
    }
    RouteConfiguration {
        name: String = (string, tag = "1"),
        virtual_hosts: Vec<VirtualHost> = (message, repeated, tag = "2"),
    }
    VirtualHost {
        name: String = (string, tag = "1"),
        domains: Vec<String> = (string, repeated, tag = "2"),
        routes: Vec<Route> = (message, repeated, tag = "3"),
    }
    Route {
        r#match: RouteMatch = (message, required, tag = "1"),
        route: RouteAction = (message, required, tag = "2"),
    }
    RouteMatch {
        prefix: String = (string, required, tag = "1"),
    }
    RouteAction {
        cluster: String = (string, tag = "1"),
    }
    Cluster {
        name: String = (string, tag = "1"),
        r#type: u32 = (uint32, tag = "2"),
        eds_cluster_config: EdsClusterConfig = (message, required, tag = "3"),
        typed_extension_protocol_options: Vec<MapEntry> = (message, repeated, tag = "36"),
    }
    MapEntry {
        key: String = (string, tag = "1"),
        value: Any = (message, required, tag = "2"),
    }
    EdsClusterConfig {
        eds_config: ConfigSource = (message, required, tag = "1"),
    }
    ConfigSource {
        ads: Empty = (message, required, tag = "3"),
        resource_api_version: u32 = (uint32, tag = "6"),
    }
    HttpProtocolOptions {
        explicit_http_config: ExplicitHttpConfig = (message, required, tag = "3"),
    }
    ExplicitHttpConfig {
        http2_protocol_options: Empty = (message, required, tag = "2"),
    }
    ClusterLoadAssignment {
        cluster_name: String = (string, tag = "1"),
        endpoints: Vec<LocalityLbEndpoints> = (message, repeated, tag = "2"),
    }
    LocalityLbEndpoints {
        locality: Locality = (message, required, tag = "1"),
        lb_endpoints: Vec<LbEndpoint> = (message, repeated, tag = "2"),
        load_balancing_weight: UInt32Value = (message, required, tag = "3"),
        priority: u32 = (uint32, tag = "5"),
    }
    Locality {
        zone: String = (string, tag = "2"),
        sub_zone: String = (string, tag = "3"),
    }
    LbEndpoint {
        endpoint: Endpoint = (message, required, tag = "1"),
        health_status: u32 = (uint32, tag = "2"),
        load_balancing_weight: UInt32Value = (message, required, tag = "4"),
    }
    Endpoint {
        address: Address = (message, required, tag = "1"),
    }
    Address {
        socket_address: SocketAddress = (message, required, tag = "1"),
    }
    SocketAddress {
        address: String = (string, tag = "2"),
        port_value: u32 = (uint32, tag = "3"),
    }
}

/// Values of `Cluster.type`, `ConfigSource.resource_api_version` and `LbEndpoint.health_status`.
pub const EDS: u32 = 3;
pub const API_V3: u32 = 2;
pub const HEALTHY: u32 = 1;
pub const UNHEALTHY: u32 = 2;

pub const LISTENER: &str = "type.googleapis.com/envoy.config.listener.v3.Listener";
pub const CLUSTER: &str = "type.googleapis.com/envoy.config.cluster.v3.Cluster";
pub const ASSIGNMENT: &str = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment";
pub const CONNECTION_MANAGER: &str =
    "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager";
pub const ROUTER: &str = "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router";
pub const PROTOCOL_OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";

impl Any {
    pub fn new(type_url: impl Into<String>, message: &impl prost::Message) -> Self {
        Self { type_url: type_url.into(), value: message.encode_to_vec().into() }
    }
}
